// The buttons that kill and add nodes in the demo cluster of `cargo xtask cluster-demo`.

import { html } from "../vendor/preact.js";
import { mutate } from "./api.js";
import { ActionResult, useAction } from "./action.js";
import { usePolling } from "./poll.js";

export function DemoControls() {
  const { value: buttons } = usePolling("demo", 0);
  const action = useAction();
  if (!buttons) return null;
  const press = (command) => action.run(() => mutate("demo", { do: command }), ({ done }) => `Requested: ${done}. The effects appear below.`);
  return html`<section aria-label="Demo controls">
    <div class="buttons">${buttons.map((command) => html`<button key=${command} disabled=${action.isDisabled}
      class=${command.startsWith("kill") ? "danger" : ""} onClick=${() => press(command)}>${command[0].toUpperCase()}${command.slice(1)}</button>`)}</div>
    <${ActionResult} action=${action} />
  </section>`;
}
