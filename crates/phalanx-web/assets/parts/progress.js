// The progress of a batch: a bar of its succeeded and failed items, and their number.

import { html } from "../vendor/preact.js";
import { number } from "./format.js";

export function Progress({ batch: { items, succeeded, failed, open } }) {
  const percent = (part) => (100 * part) / Math.max(items, 1);
  return html`<span class="gauge progress">
    <svg viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true">
      <rect class="track" width="100" height="8" /><rect class="fill" width=${percent(succeeded)} height="8" />
      <rect class="failed" x=${percent(succeeded)} width=${percent(failed)} height="8" />
    </svg>
    ${number(succeeded + failed)} of ${number(items)}${open && " so far"}
  </span>`;
}
