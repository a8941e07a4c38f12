// The filter form of a list. Its values are stored in the URL, so that a filtered view can be shared.

import { html, useEffect, useRef } from "../vendor/preact.js";
import { navigate } from "./router.js";
import { recording } from "./recording.js";

function Options({ options }) {
  return html`<option value="">any</option>${options.map((option) => html`<option key=${option} value=${option}>${option}</option>`)}`;
}

/** Renders an uncontrolled field, which keeps the user's input until the value in the URL changes. */
function Field({ field: { name, label, hint, options, isCheck }, value = "" }) {
  const input = useRef(null);
  useEffect(() => {
    if (isCheck) input.current.checked = value === "true";
    else input.current.value = value;
  }, [value]);
  if (isCheck) return html`<label class="check"><input ref=${input} type="checkbox" name=${name} value="true" />${label}</label>`;
  if (options) return html`<label>${label}<select ref=${input} name=${name}><${Options} options=${options} /></select></label>`;
  return html`<label class="text">${label}
    <input ref=${input} type="search" name=${name} placeholder="e.g. ${hint}" spellcheck="false" autocapitalize="off" />
  </label>`;
}

/** Renders the form. Selects and checkboxes apply immediately, and text fields on submit. */
export function Filter({ page, query, fields, submitLabel = "Filter" }) {
  // Filtering needs a live cluster.
  if (recording) return null;
  const send = (form) => navigate(page, Object.fromEntries(new FormData(form)), { replace: true });
  const submit = (event) => {
    event.preventDefault();
    send(event.currentTarget);
  };
  const applyChoice = (event) => event.target.matches("select, [type=checkbox]") && send(event.currentTarget);
  return html`<form class="filter" role="search" onSubmit=${submit} onChange=${applyChoice}>
    ${fields.map((field) => html`<${Field} key=${field.name} field=${field} value=${query[field.name]} />`)}
    <button>${submitLabel}</button>
  </form>`;
}
