// The Nodes page: all nodes of the cluster, including missing workers.

import { html } from "../vendor/preact.js";
import { Filter } from "../parts/filter.js";
import { Gauge } from "../parts/gauge.js";
import { PageHeader } from "../parts/header.js";
import { Labels } from "../parts/labels.js";
import { List } from "../parts/list.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";

const FIELDS = [
  { name: "where", label: "Labels", hint: "gpu && zone in (a, b) && !spot" },
  { name: "status", label: "State", options: ["ready", "standby", "stopping", "stopped", "connecting", "not-connected"] },
  { name: "owner", label: "Owner", hint: "control-1" },
];

/** Returns a node's worker data: the current data, or the last known data if the worker is missing. */
const workerOf = ({ worker, last_seen: seen }) => worker ?? seen ?? {};

const COLUMNS = [
  { name: "Node", cell: ({ node, role }) => html`<a href=${linkTo("node", { name: node })}>${node}</a>${role === "control" && html` <small>control</small>`}` },
  { name: "State", cell: ({ state }) => html`<${State} state=${state} />` },
  { name: "Tasks", numeric: true, cell: (row) => workerOf(row).tasks ?? "" },
  { name: "CPU", cell: (row) => html`<${Gauge} percent=${workerOf(row).usage?.cpu_percent} />`, wide: true },
  { name: "Memory", cell: (row) => html`<${Gauge} percent=${workerOf(row).usage?.memory_percent} />`, wide: true },
  { name: "Owner", cell: (row) => workerOf(row).owner, wide: true },
  { name: "Labels", cell: (row) => html`<${Labels} text=${workerOf(row).labels} />`, wide: true },
];

const EMPTY = html`<p>No matching nodes. Remove a filter, or start a worker with <code>phalanx agent --role worker</code>.</p>`;

export function Nodes({ query }) {
  const { where, status, owner } = query;
  return html`<${PageHeader} title="Nodes" />
    <${Filter} page="nodes" query=${query} fields=${FIELDS} />
    <${List} name="nodes" noun="node" page="nodes" query=${{ where, status, owner }} params=${query} columns=${COLUMNS} empty=${EMPTY} />`;
}
