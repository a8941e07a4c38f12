// A node's labels, each linked to the list of nodes that have it.

import { html } from "../vendor/preact.js";
import { linkTo } from "./router.js";

/** Splits a label string: `core;group=a, gpu` yields `core`, `group=a` and `gpu`, and `zone;zone=a` yields only `zone=a`. */
export function labelsOf(text) {
  const items = (text || "").split(",").map((item) => item.trim()).filter(Boolean);
  return items.flatMap((item) => {
    const [name, ...keys] = item.split(";").map((part) => part.trim());
    return keys.some((key) => key.split("=")[0] === name) ? keys : [name, ...keys];
  });
}

export function Labels({ text }) {
  const labels = labelsOf(text);
  if (!labels.length) return html`<span class="none">none</span>`;
  return html`<ul class="labels">
    ${labels.map((label) => html`<li key=${label}><a href=${linkTo("nodes", { where: label })} title="Nodes with ${label}">${label}</a></li>`)}
  </ul>`;
}
