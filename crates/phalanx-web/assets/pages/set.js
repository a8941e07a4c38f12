// The details page of a data set: the health of its shards and replicas, and its objects.

import { html } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { useCluster } from "../parts/cluster.js";
import { Placeholder } from "../parts/error.js";
import { Properties, PageHeader } from "../parts/header.js";
import { PagedList } from "../parts/paged.js";
import { usePolling } from "../parts/poll.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { bytes, formatTime, number } from "../parts/format.js";
import { contents, replication, retention } from "./data.js";

/** Draws one square per shard, with its number of complete replicas. */
function Shards({ health: { shard_replicas: shards, copies, unavailable } }) {
  if (!shards?.length) return null;
  const kindOf = (replicas, shard) => (unavailable.includes(shard) ? "bad" : replicas < copies ? "busy" : "good");
  return html`<section><h2>Complete replicas of each shard</h2><ol class="shards">${shards.map((replicas, shard) => html`<li class=${kindOf(replicas, shard)}
    title="Shard ${shard}: ${replicas} of ${copies} replicas${unavailable.includes(shard) ? ", unavailable" : ""}">${replicas}</li>`)}</ol></section>`;
}

const stateOf = ({ answers, damaged, filling, behind }) => (!answers ? "unreachable" : damaged ? "damaged" : filling || behind ? "syncing" : "healthy");

/** Returns a numeric column whose value is unknown for an unreachable worker. */
const column = (name, key, format = number) => ({ name, numeric: true, wide: true, cell: (row) => (row.answers ? format(row[key]) : "–") });

const WORKERS = [
  { name: "Worker", cell: ({ node }) => html`<a href=${linkTo("node", { name: node })}>${node}</a>` },
  { name: "State", cell: (row) => html`<${State} state=${stateOf(row)} />` },
  { name: "Shards", numeric: true, cell: ({ parts }) => parts },
  column("Filling", "filling"),
  column("Behind", "behind"),
  column("Damaged", "damaged"),
  column("Objects", "objects"),
  column("Size", "bytes", bytes),
];

function Objects({ query }) {
  const { name: set, directory = "" } = query;
  const link = (path, text) => html`<a href=${linkTo("set", { name: set, directory: path })}>${escapeText(text)}</a>`;
  const columns = [
    { name: "Name", cell: ({ name, prefix }) => (prefix ? link(prefix, prefix.slice(directory.length)) : escapeText(name.slice(directory.length))) },
    { name: "Size", numeric: true, cell: (row) => bytes(row.bytes) },
    { name: "Written", wide: true, cell: ({ written }) => written && formatTime(written) },
    { name: "BLAKE3", wide: true, cell: ({ blake3 }) => blake3 && html`<code title=${blake3}>${blake3.slice(0, 16)}</code>` },
  ];
  const segments = directory.split("/").slice(0, -1);
  return html`<section><h2>Objects in ${link("", set)}${segments.map((segment, index) => html` / ${link(`${segments.slice(0, index + 1).join("/")}/`, segment)}`)}</h2>
    <${PagedList} label="Objects" path="data" filter=${{ place: [set, ...segments].join("/"), delimiter: "/" }} page="set" query=${query} seconds=${30}
      columns=${columns} cursorOf=${({ name, prefix }) => prefix ?? name} empty=${html`<p>No objects. Store one with <code>phalanx data put</code>.</p>`} />
  </section>`;
}

function propertiesOf(health) {
  return [
    ["Shards", replication(health)],
    ["Contents", contents(health)],
    ["Replicas", `${health.copies}${health.spread ? `, spread by ${health.spread}` : ""}`],
    ["Retention", retention(health)],
    ["Selector", health.where && html`<a href=${linkTo("nodes", { where: health.where })}>${health.where}</a>`],
  ];
}

export function DataSet({ query }) {
  const { access } = useCluster();
  const { value: health, error } = usePolling(buildUrl("data/health", { set: query.name }), 5);
  const parent = { name: "Data", to: linkTo("data") };
  if (!health) return html`<${PageHeader} title=${query.name} parent=${parent} isName /><${Placeholder} error=${error} />`;
  return html`<${PageHeader} title=${query.name} parent=${parent} isName><${State} state=${health.state} /><//>
    <${Properties} properties=${propertiesOf(health)} />
    <${Shards} health=${health} />
    <h2>Replicas by worker</h2>
    <${Table} label="Replicas by worker" columns=${WORKERS} rows=${health.workers} keyOf=${({ node }) => node} empty="No worker holds a replica." />
    ${access.mayRun("driver.data") && html`<${Objects} query=${query} />`}`;
}
