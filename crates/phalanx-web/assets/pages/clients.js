// The MQTT clients page: the sessions on all control nodes.

import { html } from "../vendor/preact.js";
import { mutate } from "../parts/api.js";
import { ActionResult, useAction } from "../parts/action.js";
import { useCluster } from "../parts/cluster.js";
import { ConfirmButton } from "../parts/confirm.js";
import { PageHeader } from "../parts/header.js";
import { PagedList } from "../parts/paged.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";
import { escapeText } from "../parts/escape.js";
import { bytes, formatTime, number } from "../parts/format.js";

const COLUMNS = [
  { name: "Client", cell: ({ client }) => html`<span class="cut" title=${escapeText(client)}>${escapeText(client)}</span>` },
  { name: "State", cell: ({ connection }) => html`<${State} state=${connection ? "connected" : "offline"} />` },
  { name: "User", wide: true, cell: ({ user }) => escapeText(user) },
  { name: "Control node", wide: true, cell: ({ node }) => html`<a href=${linkTo("node", { name: node })}>${node}</a>` },
  { name: "Connection", wide: true, cell: ({ connection: it }) => it && html`${it.address} <small>MQTT ${it.version}, since ${formatTime(it.since)}</small>` },
  { name: "Subscriptions", wide: true, numeric: true, cell: ({ subscriptions }) => number(subscriptions) },
  { name: "Queued", wide: true, numeric: true, cell: ({ queued, queued_bytes: size }) => html`<span title=${bytes(size)}>${number(queued)}</span>` },
  { name: "Dropped", numeric: true, cell: ({ lost }) => html`<span class=${lost ? "alarm" : ""}>${number(lost)}</span>` },
];

function Kick({ row: { client, connection }, action }) {
  const [name, verb] = [escapeText(client), connection ? "Disconnect" : "Delete"];
  const kick = () => action.run(() => mutate("mqtt/client/kick", { client }), () => `Kicked ${name}.`);
  return html`<${ConfirmButton} label="${verb}…" title="${verb} ${name}?" confirmLabel=${verb} isDanger=${!connection} disabled=${action.isDisabled} onConfirm=${kick}>
    <p>If the client is connected, this closes its connection. Otherwise, this deletes its session with the subscriptions and queued messages.</p>
  <//>`;
}

const EMPTY = html`<p>No clients. A control node accepts MQTT clients when its <code>mqtt</code> key is set.</p>`;

export function Clients({ query }) {
  const { access } = useCluster();
  const action = useAction();
  const columns = access.isAdmin ? [...COLUMNS, { name: "Action", wide: true, cell: (row) => html`<${Kick} row=${row} action=${action} />` }] : COLUMNS;
  return html`<${PageHeader} title="MQTT clients" /><${ActionResult} action=${action} />
    <${PagedList} label="MQTT clients" path="mqtt/clients" page="clients" query=${query} columns=${columns} empty=${EMPTY}
      rowsOf=${({ clients }) => clients} cursorOf=${({ client }) => client} keyOf=${({ client, node }) => `${node}/${client}`} />`;
}
