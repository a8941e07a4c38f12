// The Data page: the sets of the replicated object storage and their health.

import { html, useState } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { PageHeader } from "../parts/header.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { bytes, count, duration } from "../parts/format.js";

// Each health request queries all workers of its set, so a long list loads the rest on demand.
const POLLED_MAX = 20;

/** Describes how many shards of a set are unavailable or lack replicas. */
export function replication({ parts: shards, parts_whole: complete, unavailable, workers }) {
  const short = Math.max(shards - complete - unavailable.length, 0);
  const filling = workers.reduce((sum, worker) => sum + worker.filling, 0);
  const damaged = workers.reduce((sum, worker) => sum + worker.damaged, 0);
  const problems = [
    unavailable.length > 0 && `${unavailable.length} of ${shards} shards unavailable`,
    short > 0 && `${short} of ${shards} shards under-replicated`,
    filling > 0 && `${count(filling, "replica")} syncing`,
    damaged > 0 && count(damaged, "damaged object"),
  ].filter(Boolean);
  return problems.length ? html`<span class="alarm">${problems.join(", ")}</span>` : `${shards} of ${shards} shards replicated`;
}

/** Describes the size of a set. The objects of unavailable shards cannot be counted. */
export const contents = ({ objects, bytes: size, unavailable }) => `${unavailable.length ? "at least " : ""}${count(objects, "object")}, ${bytes(size)}`;

export const retention = ({ keep_seconds: seconds }) => (seconds === null ? "forever" : duration(seconds * 1000));

function Health({ set, isPolled }) {
  const [isOpen, setOpen] = useState(isPolled);
  const { value, error } = usePolling(isOpen ? buildUrl("data/health", { set }) : null, 10, { isQueued: true });
  if (!isOpen) return html`<button type="button" onClick=${() => setOpen(true)}>Check</button>`;
  if (error) return html`<span class="health"><${State} state="unknown" /><span>${error.message}</span></span>`;
  if (!value) return html`<span class="none">Checking…</span>`;
  return html`<span class="health"><${State} state=${value.state} /><span>${replication(value)}</span><small class="wide">${contents(value)}</small></span>`;
}

const COLUMNS = [
  { name: "Set", cell: ({ set }) => html`<a href=${linkTo("set", { name: set })}>${set}</a>` },
  { name: "Health", cell: ({ set, isPolled }) => html`<${Health} set=${set} isPolled=${isPolled} />` },
  { name: "Replicas", numeric: true, wide: true, cell: ({ copies }) => copies },
  { name: "Spread", wide: true, cell: ({ spread }) => spread ?? "" },
  { name: "Retention", wide: true, cell: retention },
];

const EMPTY = html`<p>No sets. Create one with <code>phalanx data create photos</code>.</p>`;

export function Data() {
  const { value: sets, error } = usePolling("data", 10);
  const rows = sets?.map((set, index) => ({ ...set, isPolled: index < POLLED_MAX }));
  return html`<${PageHeader} title="Data" />
    ${sets ? html`<${Table} label="Sets" columns=${COLUMNS} rows=${rows} keyOf=${({ set }) => set} empty=${EMPTY} />` : html`<${Placeholder} error=${error} />`}`;
}
