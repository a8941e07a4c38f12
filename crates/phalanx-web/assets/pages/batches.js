// The Batches page: the list of batches and pipelines with their progress.

import { html } from "../vendor/preact.js";
import { PageHeader } from "../parts/header.js";
import { PagedList } from "../parts/paged.js";
import { Progress } from "../parts/progress.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";
import { escapeText } from "../parts/escape.js";
import { count, duration, number } from "../parts/format.js";

export const COLUMNS = [
  { name: "Batch", cell: ({ name, steps }) => html`<a href=${linkTo("batch", { name })}>${name}</a>${steps.length > 0 && html` <small class="wide">${count(steps.length, "step")}</small>`}` },
  { name: "State", cell: ({ display_state: state, file_problem: files }) => html`<${State} state=${state} />${files && html` <small>files are ${files}</small>`}` },
  { name: "Progress", cell: (batch) => html`<${Progress} batch=${batch} />` },
  { name: "Failed", numeric: true, cell: ({ failed }) => number(failed) },
  { name: "Running", wide: true, numeric: true, cell: ({ running }) => (running === null ? "unknown" : number(running)) },
  { name: "Time left", wide: true, numeric: true, cell: ({ eta_seconds: eta }) => eta !== null && duration(eta * 1000) },
  { name: "Owner", wide: true, cell: ({ owner }) => escapeText(owner) },
];

const EMPTY = html`<p>No batches. Submit one with <code>phalanx run</code>.</p>`;

export function Batches({ query }) {
  return html`<${PageHeader} title="Batches" /><${PagedList} label="Batches" path="batches" query=${query} columns=${COLUMNS} keyOf=${({ id }) => id} empty=${EMPTY} />`;
}
