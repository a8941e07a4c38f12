// The Batches page: the list of batches with their progress.

import { html } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { ErrorMessage } from "../parts/error.js";
import { PageHeader } from "../parts/header.js";
import { usePolling } from "../parts/poll.js";
import { Progress } from "../parts/progress.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { duration, number } from "../parts/format.js";

/** The API's default page size. */
const ROWS = 100;

const COLUMNS = [
  { name: "Batch", cell: ({ name }) => html`<a href=${linkTo("batch", { name })}>${name}</a>` },
  { name: "State", cell: ({ state }) => html`<${State} state=${state} />` },
  { name: "Progress", cell: (batch) => html`<${Progress} batch=${batch} />` },
  { name: "Failed", numeric: true, cell: ({ failed }) => number(failed) },
  { name: "Running", wide: true, numeric: true, cell: ({ running }) => (running === null ? "unknown" : number(running)) },
  { name: "Time left", wide: true, numeric: true, cell: ({ eta_seconds: eta }) => eta !== null && duration(eta * 1000) },
  { name: "Owner", wide: true, cell: ({ owner }) => escapeText(owner) },
];

const EMPTY = html`<p>No batches. Submit one with <code>phalanx batch run</code>.</p>`;

export function Batches({ query: { after } }) {
  const { value: batches, error } = usePolling(buildUrl("batches", { after }));
  return html`<${PageHeader} title="Batches" />
    <${ErrorMessage} error=${error?.status ? error : null} />
    ${!batches && !error && html`<p class="waiting">Loading batches…</p>`}
    ${batches && html`<${Table} label="Batches" columns=${COLUMNS} rows=${batches} keyOf=${({ id }) => id} empty=${EMPTY} />`}
    ${(after || batches?.length === ROWS) && html`<nav class="pages" aria-label="Pagination">
      ${after && html`<a href=${linkTo("batches")}>First page</a>`}
      ${batches?.length === ROWS && html`<a href=${linkTo("batches", { after: batches.at(-1).name })}>Next page</a>`}
    </nav>`}`;
}
