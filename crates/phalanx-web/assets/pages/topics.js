// The Topics page: subscribers by filter, and message counters by control node.

import { html } from "../vendor/preact.js";
import { PageHeader } from "../parts/header.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { ROWS_MAX } from "../parts/rows.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { bytes, number } from "../parts/format.js";

const FILTERS = [
  { name: "Filter", cell: ({ filter }) => escapeText(filter) },
  { name: "Subscribers", numeric: true, cell: ({ subscribers }) => number(subscribers) },
  { name: "Control nodes", wide: true, cell: ({ nodes }) => nodes.map(({ node }) => node).join(", ") },
];

const counterColumn = (name, key, options = {}) => ({ name, numeric: true, cell: (row) => number(row[key] ?? 0), ...options });

const NODES = [
  { name: "Control node", cell: ({ node }) => html`<a href=${linkTo("node", { name: node })}>${node}</a>` },
  counterColumn("Published", "published"),
  counterColumn("Received", "received"),
  { name: "Lost", numeric: true, cell: ({ lost = 0, missed = 0 }) => html`<span class=${lost + missed ? "alarm" : ""}>${number(lost + missed)}</span>` },
  counterColumn("Retained", "retained", { wide: true }),
  { name: "Size", numeric: true, wide: true, cell: ({ retained_bytes: size }) => bytes(size ?? 0) },
];

const EMPTY = html`<p>No subscribers. Subscribe with <code>phalanx topic sub 'plant/+/heat'</code>.</p>`;

export function Topics() {
  const { value: topics, error } = usePolling("topics", 5);
  if (!topics) return html`<${PageHeader} title="Topics" /><${Placeholder} error=${error} />`;
  return html`<${PageHeader} title="Topics" />
    <h2>Subscribers</h2>
    <${Table} label="Subscribers" columns=${FILTERS} rows=${topics.filters.slice(0, ROWS_MAX)} keyOf=${({ filter }) => filter} empty=${EMPTY} />
    <h2>Messages</h2>
    <${Table} label="Messages" columns=${NODES} rows=${topics.nodes} keyOf=${({ node }) => node} empty=${html`<p>No control node responded.</p>`} />`;
}
