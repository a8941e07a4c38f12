// Displays an API error with a suggested remedy, and the placeholder for data that has not loaded.

import { html } from "../vendor/preact.js";
import { RichText } from "./text.js";

/** The remedies by error code, which equals the CLI's exit code for the same error. */
const REMEDIES = {
  2: "Check your input.",
  3: "The item may have been removed. Check the list page.",
  4: "Wait for a node to respond, or check the overview.",
  5: "Ask a cluster administrator for permission.",
};

export function ErrorMessage({ error }) {
  if (!error) return null;
  const remedy = REMEDIES[error.code];
  return html`<div class="problem" role="alert"><p><${RichText} text=${error.message} /></p>${remedy && html`<p class="remedy">${remedy}</p>`}</div>`;
}

/** Stands in for data that has not loaded. The layout warns about data that has loaded and cannot be refreshed. */
export function Placeholder({ error }) {
  return error ? html`<${ErrorMessage} error=${error} />` : html`<p class="waiting">Loading…</p>`;
}
