// The header and the property list of a page.

import { html, useEffect } from "../vendor/preact.js";

/** Renders the page title. `parent` links to the list that contains the item, and `children` appear beside the title. */
export function PageHeader({ title, parent, isName, children }) {
  useEffect(() => {
    document.title = `${title} · Phalanx`;
  }, [title]);
  return html`<header class="head">
    ${parent && html`<p class="path"><a href=${parent.to}>${parent.name}</a></p>`}
    <h1 tabindex="-1" class=${isName ? "name" : ""}>${title}</h1>
    ${children}
  </header>`;
}

/** Renders `[name, value]` pairs, omitting those without a value. */
export function Properties({ properties }) {
  const present = properties.filter(([, value]) => value !== null && value !== undefined && value !== "" && value !== false);
  return html`<dl class="properties card">
    ${present.map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>`;
}
