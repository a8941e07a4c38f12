// The Placement page: where a task would be scheduled, and why each worker is or is not eligible.

import { html } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { Filter } from "../parts/filter.js";
import { PageHeader } from "../parts/header.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { ROWS_MAX } from "../parts/rows.js";
import { StatusIcon } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { count } from "../parts/format.js";

const FIELDS = [
  { name: "where", label: "Labels", hint: "gpu && zone in (a, b) && !spot" },
  { name: "class", label: "Job class", hint: "process/1" },
  { name: "prefer", label: "Affinity", hint: "rack=7:50" },
  { name: "near", label: "Near object", hint: "photos/cat.jpg" },
  { name: "rank", label: "Ranking", options: ["least-loaded", "pack", "weighted", "random"] },
];

const COLUMNS = [
  { name: "Worker", cell: ({ node }) => html`<a href=${linkTo("node", { name: node })}>${node}</a>` },
  { name: "Rank", numeric: true, cell: ({ place }) => place ?? "" },
  { name: "Reason", cell: ({ place, words }) => html`<span class="verdict"><${StatusIcon} kind=${place ? "good" : "rest"} />${words}</span>` },
];

function Explanation({ explanation }) {
  const { chosen, never, workers, waiting } = explanation;
  return html`<p class="explanation" role="status">${chosen
      ? html`<${StatusIcon} kind="good" /><span>The next task would run on <a href=${linkTo("node", { name: chosen })}>${chosen}</a>.</span>`
      : html`<${StatusIcon} kind="bad" /><span>No worker matches: ${never}.</span>`}</p>
    ${waiting.map(({ job, waits }) => html`<p key=${job}><a href=${linkTo("job", { name: job })}>${job}</a>: ${escapeText(waits)}</p>`)}
    <${Table} label="Nodes by rank" columns=${COLUMNS} rows=${workers.slice(0, ROWS_MAX)} keyOf=${({ node }) => node}
      empty=${html`<p>No workers. Start one with <code>phalanx agent --role worker</code>.</p>`} />
    ${workers.length > ROWS_MAX && html`<p class="hint">and ${count(workers.length - ROWS_MAX, "more node")}. Run <code>phalanx task explain</code> to list them.</p>`}`;
}

export function Placement({ query }) {
  const { value: explanation, error } = usePolling(buildUrl("explain", query), 5);
  return html`<${PageHeader} title="Placement"><p class="hint">Shows where a task would be scheduled, and why each worker is or is not eligible.</p><//>
    <${Filter} page="placement" query=${query} fields=${FIELDS} submitLabel="Explain" />
    ${explanation ? html`<${Explanation} explanation=${explanation} />` : html`<${Placeholder} error=${error} />`}`;
}
