// The Data page: the sets of the replicated object storage and their health.

import { html, useState } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { PageHeader } from "../parts/header.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { ErrorMessage } from "../parts/error.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { count, duration } from "../parts/format.js";

// Each health request queries all workers of its set, so a long list loads the rest on demand.
const POLLED_MAX = 20;

function Health({ set, isPolled }) {
  const [isOpen, setOpen] = useState(isPolled);
  const { value, error } = usePolling(isOpen ? buildUrl("data/health", { set }) : null, 30);
  if (!isOpen) return html`<button type="button" onClick=${() => setOpen(true)}>Check</button>`;
  if (error) return html`<${State} state="unknown" />`;
  if (!value) return "";
  const filling = value.workers.reduce((sum, worker) => sum + worker.filling, 0);
  const details = [value.unavailable.length && `${value.unavailable.length} of ${value.parts} shards`, filling && `${count(filling, "replica")} syncing`];
  return html`<${State} state=${value.state} /> ${details.filter(Boolean).join(", ")}`;
}

const COLUMNS = [
  { name: "Set", cell: ({ set }) => set },
  { name: "State", cell: ({ set, isPolled }) => html`<${Health} set=${set} isPolled=${isPolled} />` },
  { name: "Replicas", numeric: true, cell: ({ copies }) => copies },
  { name: "Spread", cell: ({ spread }) => spread ?? "" },
  { name: "Retention", wide: true, cell: ({ keep_seconds: seconds }) => (seconds === null ? "forever" : duration(seconds * 1000)) },
  { name: "Selector", wide: true, cell: ({ where }) => where && html`<a href=${linkTo("nodes", { where })}>${where}</a>` },
];

const EMPTY = html`<p>No sets. Create one with <code>phalanx data create photos</code>.</p>`;

export function Data() {
  const { value: sets, error } = usePolling("data", 10);
  const rows = sets?.map((set, index) => ({ ...set, isPolled: index < POLLED_MAX }));
  return html`<${PageHeader} title="Data" /><${ErrorMessage} error=${error?.status ? error : null} />
    ${sets && html`<${Table} label="Sets" columns=${COLUMNS} rows=${rows} keyOf=${({ set }) => set} empty=${EMPTY} />`}`;
}
