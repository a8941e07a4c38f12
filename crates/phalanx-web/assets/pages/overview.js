// The Overview page: batches, free resources, findings, the ring, the cluster state, counts by state, rates of items and calls, and recent events.

import { html, useEffect, useRef } from "../vendor/preact.js";
import { COLUMNS } from "./batches.js";
import { troublesOf } from "../parts/banners.js";
import { useCluster } from "../parts/cluster.js";
import { Chart } from "../parts/chart.js";
import { DemoControls } from "../parts/demo.js";
import { Events } from "../parts/events.js";
import { Gauge } from "../parts/gauge.js";
import { recording } from "../parts/recording.js";
import { PageHeader } from "../parts/header.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { RichText } from "../parts/text.js";
import { Ring, withShares } from "../parts/ring.js";
import { StatusIcon, State, kindOf } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { isDemo } from "../parts/token.js";
import { bytes, count, number } from "../parts/format.js";

/** Returns whether this is an event of a job's task, which the job's own events already cover. */
const isRedundant = ({ event, instance }) => event.startsWith("task-") && Boolean(instance);

/** Lists the findings. Their absence is good news only if everything else that the page knows agrees. */
function Findings({ cluster }) {
  const { value: findings, error, refresh } = usePolling("findings", 15);
  const troubles = troublesOf(cluster).join();
  const situation = [troubles, cluster.isDown, cluster.lacksQuorum].join();
  const last = useRef(situation);
  useEffect(() => {
    if (last.current !== situation) refresh();
    last.current = situation;
  }, [situation]);
  const verdict = (kind, text) => html`<p class="healthy card"><${StatusIcon} kind=${kind} /><span><${RichText} text=${text} /></span></p>`;
  if (!findings?.length) {
    if (!cluster.isReliable) return verdict("busy", "The health of the cluster is unknown.");
    if (error) return verdict("busy", `The health of the cluster is unknown: ${error.message}`);
    return findings && !troubles ? verdict("good", "No problems found.") : verdict("busy", "Checking for problems…");
  }
  return html`<ul class="findings card">
    ${findings.map((finding) => html`<li key=${finding.finding + finding.about} class=${finding.past ? "past" : ""}>
      <${StatusIcon} kind=${finding.past ? "rest" : "bad"} />
      <div><p><${RichText} text=${finding.text} />${finding.past && html` <small>Counted since these nodes started. The problem may be resolved.</small>`}</p>
        <p class="remedy"><${RichText} text=${finding.remedy} /></p></div>
    </li>`)}
  </ul>`;
}

const CONTROLS = [
  { name: "Control node", cell: ({ node, position }) => html`<span class="position">${position}</span> <a href=${linkTo("node", { name: node })}>${node}</a>` },
  { name: "State", cell: ({ liveness }) => html`<${State} state=${liveness} />` },
  { name: "Share", numeric: true, cell: ({ partitions, isEstimate }) => `${isEstimate ? "about " : ""}${((100 * partitions) / 65_536).toFixed(isEstimate ? 0 : 1)} %` },
  { name: "Hosted nodes", numeric: true, cell: ({ node, proxies }) => html`<a href=${linkTo("nodes", { owner: node })}>${number(proxies)}</a>` },
  { name: "Zone", wide: true, cell: ({ zone }) => zone || html`<span class="none">none</span>` },
];

/** Returns the `[kind, text]` pairs that describe the cluster state. An older node reports no state. */
function describeState(state) {
  if (!state) return [["busy", "unknown: this node does not report it"]];
  const { mode, leader, members, storage_error: error, failing, rivals, conflicts } = state;
  const voter = ({ node, reachable }) => (reachable ? ["good", `voter ${node}`] : ["bad", `voter ${node} is unreachable`]);
  return [
    ["rest", `${mode} mode`],
    state.strict && ["rest", "strict"],
    state.blocked && ["bad", state.blocked],
    state.forked?.length > 0 && ["bad", `forked from ${state.forked.join(", ")}`],
    leader ? ["good", `leader ${leader}`] : mode !== "unformed" && ["bad", "no leader"],
    ...members.filter((member) => member.voter).map(voter),
    error && ["bad", `storage error: ${error}`],
    failing.length > 0 && ["bad", `failing storage on ${failing.join(", ")}`],
    rivals.length > 0 && ["bad", `rival group on ${rivals.join(", ")}`],
    conflicts > 0 && ["bad", count(conflicts, "merge conflict")],
    state.bytes > 0.9 * state.quota_bytes && ["bad", `nearly full: ${bytes(state.bytes)} of ${bytes(state.quota_bytes)}`],
  ].filter(Boolean);
}

function ClusterState({ status: { value, error } }) {
  if (!value && !error) return null;
  const items = error ? [["bad", "unknown: the node is not responding"]] : describeState(value.cluster_state);
  return html`<section class="cluster-state card">
    <h2>Cluster state</h2>
    <ul>${items.map(([kind, text]) => html`<li class="state ${kind}"><${StatusIcon} kind=${kind} />${text}</li>`)}</ul>
  </section>`;
}

function Counts({ name, counts, page, field }) {
  const states = Object.entries(counts).filter(([, total]) => total > 0).sort(([, a], [, b]) => b - a);
  return html`<section class="counts card">
    <h2><a href=${linkTo(page)}>${name}</a></h2>
    <ul>${states.map(([state, total]) => html`<li key=${state}>
      <a href=${linkTo(page, { [field]: state })}><strong>${number(total)}</strong> <span class="state ${kindOf(state)}"><${StatusIcon} kind=${kindOf(state)} />${state}</span></a>
    </li>`)}</ul>
    ${!states.length && html`<p class="none">none</p>`}
  </section>`;
}

const BATCHES_SHOWN = 6;
const BATCHES_READ = 1000;

/** Lists the busiest of the unfinished batches, and then the newest. */
function Batches() {
  const { value: batches, error } = usePolling(recording ? "batches" : `batches?limit=${BATCHES_READ}`, 5, { isQueued: true, isQuiet: true });
  const rows = [...(batches ?? [])].sort((a, b) => !b.finished - !a.finished || b.running - a.running || b.created.localeCompare(a.created));
  return html`<section class="card"><h2><a href=${linkTo("batches")} aria-label="All batches">Batches</a></h2>
    ${error ? html`<p class="none">unknown: ${error.message}</p>` : batches && html`
      <${Table} label="Batches" columns=${COLUMNS} rows=${rows.slice(0, BATCHES_SHOWN)} keyOf=${({ id }) => id} empty="No batches." />
      ${rows.length > BATCHES_SHOWN && html`<p class="hint">and ${rows.length >= BATCHES_READ && "at least "}${number(rows.length - BATCHES_SHOWN)} more</p>`}`}
  </section>`;
}

function Resources() {
  const { value, error } = usePolling("resources", 5, { isQueued: true, isQuiet: true });
  const row = ([name, { total, free, unknown }]) => {
    const amount = name === "memory" ? bytes : number;
    return html`<li key=${name}><span><strong>${amount(free)}</strong> of ${amount(total)} ${name}${unknown > 0 && `, ${amount(unknown)} unknown`}</span>
      ${unknown === 0 && html`<small><${Gauge} percent=${Math.round((100 * (total - free)) / total)} /> reserved</small>`}</li>`;
  };
  const rows = Object.entries(value?.resources ?? {}).filter(([, { total }]) => total > 0);
  return html`<section class="card"><h2>Free resources</h2>
    ${error ? html`<p class="none">unknown: ${error.message}</p>` : value && html`<ul>${rows.map(row)}</ul>
      ${value.silent.length > 0 ? html`<p class="none">The workers of ${value.silent.join(", ")} are unknown.</p>` : !rows.length && html`<p class="none">No ready worker runs programs.</p>`}`}
  </section>`;
}

function Rates() {
  const { value: metrics, error, updatedAt } = usePolling("metrics", 10);
  if (!metrics) return html`<${Placeholder} error=${error} />`;
  const { every_seconds: seconds, series } = metrics;
  return html`<section class="charts" aria-label="Items and calls">
    <${Chart} name="Items per second" samples=${series.items} seconds=${seconds} until=${updatedAt} />
    <${Chart} name="Failed items per second" samples=${series.failed_items} seconds=${seconds} until=${updatedAt} isBad />
    <${Chart} name="Requests to workers per second" samples=${series.calls} seconds=${seconds} until=${updatedAt} />
    <${Chart} name="Failed requests per second" samples=${series.failures} seconds=${seconds} until=${updatedAt} isBad />
  </section>`;
}

export function Overview() {
  const cluster = useCluster();
  const { value: overview, error } = cluster.overview;
  if (!overview) return html`<${PageHeader} title="Overview" /><${Placeholder} error=${error} />`;
  const controls = withShares(overview.controls).map((control, index) => ({ ...control, position: index + 1 }));
  return html`<${PageHeader} title=${overview.cluster}><p class="hint">Reported by ${overview.node}, version ${overview.version}</p><//>
    ${isDemo() && html`<${DemoControls} />`}
    <div class="work"><${Batches} /><${Resources} /></div>
    <${Findings} cluster=${cluster} />
    <div class="sums">
      <${Counts} name=${count(Object.values(overview.nodes).reduce((sum, total) => sum + total, 0), "node")} counts=${overview.nodes} page="nodes" field="status" />
      <${Counts} name=${count(overview.tasks, "task")} counts=${overview.tasks ? { running: overview.tasks } : {}} page="tasks" field="status" />
      <${Counts} name=${count(Object.values(overview.jobs).reduce((sum, total) => sum + total, 0), "job")} counts=${overview.jobs} page="jobs" field="status" />
      <${ClusterState} status=${cluster.status} />
    </div>
    <div class="formation card">
      <${Ring} controls=${controls} />
      <${Table} label="Control nodes" columns=${CONTROLS} rows=${controls} keyOf=${({ node }) => node} />
    </div>
    <${Rates} />
    <${Events} title="Latest events" matches=${(event) => !isRedundant(event)} limit=${12} isLive />`;
}
