// A utilization bar with its percentage.

import { html } from "../vendor/preact.js";

/** The percentage from which the bar is highlighted. A worker this busy is the last to get new tasks. */
const FULL = 90;

export function Gauge({ percent }) {
  if (percent === null || percent === undefined) return html`<span class="none">unknown</span>`;
  const filled = Math.min(100, Math.max(0, percent));
  return html`<span class="gauge ${percent >= FULL ? "full" : ""}">
    <svg viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true">
      <rect class="track" width="100" height="8" /><rect class="fill" width=${filled} height="8" />
    </svg>
    ${percent} %
  </span>`;
}
