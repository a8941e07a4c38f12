// The sets of data that workers keep with copies.

import { html, useState } from "../vendor/preact.js";
import { addressOf } from "../parts/api.js";
import { Head } from "../parts/head.js";
import { to } from "../parts/place.js";
import { usePolled } from "../parts/poll.js";
import { Problem } from "../parts/problem.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { duration } from "../parts/words.js";

// Each health request queries all workers of its set, so a long list loads the rest on demand.
const POLLED_MAX = 20;

function Health({ set, isPolled }) {
  const [isOpen, setOpen] = useState(isPolled);
  const { value, error } = usePolled(isOpen ? addressOf("data/health", { set }) : null, 30);
  if (!isOpen) return html`<button type="button" onClick=${() => setOpen(true)}>Check</button>`;
  if (error) return html`<${State} word="unknown" />`;
  if (!value) return "";
  const filling = value.workers.reduce((sum, worker) => sum + worker.filling, 0);
  const details = [value.unavailable.length && `${value.unavailable.length} of ${value.parts} shards`, filling && `${filling} replicas filling`];
  return html`<${State} word=${value.state} /> ${details.filter(Boolean).join(", ")}`;
}

const COLUMNS = [
  { name: "Set", cell: ({ set }) => set },
  { name: "State", cell: ({ set, isPolled }) => html`<${Health} set=${set} isPolled=${isPolled} />` },
  { name: "Copies", numeric: true, cell: ({ copies }) => copies },
  { name: "Spread over", cell: ({ spread }) => spread ?? "" },
  { name: "Kept for", wide: true, cell: ({ keep_seconds: seconds }) => (seconds === null ? "ever" : duration(seconds * 1000)) },
  { name: "Where", wide: true, cell: ({ where }) => where && html`<a href=${to("nodes", { where })}>${where}</a>` },
];

const EMPTY = html`<p>No set is there. <code>phalanx data create photos</code> makes one.</p>`;

export function Data() {
  const { value: sets, error } = usePolled("data", 10);
  const rows = sets?.map((set, index) => ({ ...set, isPolled: index < POLLED_MAX }));
  return html`<${Head} title="Data" /><${Problem} error=${error?.status ? error : null} />
    ${sets && html`<${Table} label="Sets" columns=${COLUMNS} rows=${rows} keyOf=${({ set }) => set} empty=${EMPTY} />`}`;
}
