// The Usage page: each user's cores, GPUs and storage beside their quota, and their resource time this month.

import { html } from "../vendor/preact.js";
import { Placeholder } from "../parts/error.js";
import { PageHeader } from "../parts/header.js";
import { usePolling } from "../parts/poll.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { bytes, number } from "../parts/format.js";

const share = (key, format) => (row) => html`${format(row[key])}${row.quota[key] !== null && html` <small>of ${format(row.quota[key])}</small>`}`;
const hours = (key) => (row) => (row[key] / 3600).toFixed(3);

const COLUMNS = [
  { name: "User", cell: ({ user }) => escapeText(user) },
  { name: "Cores", numeric: true, cell: share("cores", number) },
  { name: "GPUs", numeric: true, cell: share("gpus", number) },
  { name: "Batches", wide: true, numeric: true, cell: share("batches", number) },
  { name: "Storage", numeric: true, cell: share("storage_bytes", bytes) },
  { name: "Core hours", numeric: true, cell: hours("core_seconds") },
  { name: "CPU hours", wide: true, numeric: true, cell: hours("cpu_seconds") },
  { name: "GPU hours", numeric: true, cell: hours("gpu_seconds") },
];

const EMPTY = html`<p>Nobody has run a batch, or a job with needs, this month.</p>`;

export function Usage() {
  const { value: usage, error } = usePolling("usage", 10);
  const missing = usage?.missing_nodes.join(", ");
  return html`<${PageHeader} title="Usage">${usage && html`<p class="hint">The hours are those of ${usage.month}. Set limits with <code>phalanx quota set</code>.</p>`}<//>
    ${missing && html`<p class="banner" role="status">The numbers may be too low, because they lack the latest usage on ${missing}.</p>`}
    ${usage ? html`<${Table} label="Users" columns=${COLUMNS} rows=${usage.users} keyOf=${({ user }) => user} empty=${EMPTY} />` : html`<${Placeholder} error=${error} />`}`;
}
