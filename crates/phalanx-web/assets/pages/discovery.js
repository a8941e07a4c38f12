// The Discovery page: the discovery strategies, the known control nodes and the addresses that were tried.

import { html } from "../vendor/preact.js";
import { PageHeader } from "../parts/header.js";
import { linkTo } from "../parts/router.js";
import { useCluster } from "../parts/cluster.js";
import { Placeholder } from "../parts/error.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";

const nodeLink = ({ node }) => node && html`<a href=${linkTo("node", { name: node })}>${node}</a>`;

const STRATEGIES = [
  { name: "Strategy", cell: ({ name }) => name },
  { name: "Found", numeric: true, cell: ({ found }) => found },
  { name: "Error", cell: ({ error }) => error && html`<span class="alarm">${escapeText(error)}</span>` },
];

const SOCKETS = [
  { name: "Address", cell: ({ socket }) => socket },
  { name: "Node", cell: nodeLink },
  { name: "Error", cell: ({ error }) => error && html`<span class="alarm">${escapeText(error)}</span>` },
];

const MEMBERS = [
  { name: "Control node", cell: nodeLink },
  { name: "Liveness", cell: ({ liveness }) => html`<${State} state=${liveness} />` },
  { name: "Roster state", cell: ({ state }) => state && html`<${State} state=${state} />` },
  { name: "Weight", numeric: true, wide: true, cell: ({ weight }) => weight },
  { name: "Zone", wide: true, cell: ({ zone }) => zone },
  { name: "Addresses", wide: true, cell: ({ addresses }) => addresses.join(" ") },
];

export function Discovery() {
  const { value: status, error } = useCluster().status;
  if (!status) return html`<${PageHeader} title="Discovery" /><${Placeholder} error=${error} />`;
  const { members = [], discovery = [], sockets = [] } = status;
  return html`<${PageHeader} title="Discovery"><p class="hint">Reported by ${status.node}: ${status.explanation}</p><//>
    <h2>Strategies</h2>
    <${Table} label="Strategies" columns=${STRATEGIES} rows=${discovery} keyOf=${({ name }) => name}
      empty=${html`<p>No discovery strategies. Set <code>discover</code> in this node's configuration, or connect it manually with the
        command <code>phalanx join ADDRESS</code>.</p>`} />
    <h2>Control nodes</h2>
    <${Table} label="Control nodes" columns=${MEMBERS} rows=${members} keyOf=${({ node }) => node} empty=${html`<p>No known control nodes.</p>`} />
    <h2>Addresses tried</h2>
    <${Table} label="Addresses tried" columns=${SOCKETS} rows=${sockets} keyOf=${({ socket }) => socket} empty=${html`<p>No addresses have been tried.</p>`} />`;
}
