// A button that opens a confirmation dialog.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";

/** Renders the button and its dialog. `onConfirm` receives the values of the form fields in `children`. */
export function ConfirmButton({ label, title, confirmLabel, onConfirm, disabled, isDanger, children }) {
  const dialog = useRef(null);
  const [isOpen, setOpen] = useState(false);
  useEffect(() => {
    if (isOpen) dialog.current.showModal();
  }, [isOpen]);
  const submit = (event) => {
    event.preventDefault();
    const values = Object.fromEntries(new FormData(event.target));
    dialog.current.close();
    onConfirm(values);
  };
  return html`<button class=${isDanger ? "danger" : ""} disabled=${disabled} onClick=${() => setOpen(true)}>${label}</button>
    ${isOpen && html`<dialog ref=${dialog} aria-label=${title} onClose=${() => setOpen(false)}>
      <form onSubmit=${submit}>
        <h2>${title}</h2>
        ${children}
        <div class="buttons">
          <button type="button" onClick=${() => dialog.current.close()}>Cancel</button>
          <button class=${isDanger ? "main danger" : "main"}>${confirmLabel}</button>
        </div>
      </form>
    </dialog>`}`;
}
