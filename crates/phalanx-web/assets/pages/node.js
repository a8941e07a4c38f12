// One node: how it is, what it runs, and what one may do with it.

import { html } from "../vendor/preact.js";
import { addressOf, change } from "../parts/api.js";
import { Asking } from "../parts/asking.js";
import { Outcome, useDeed } from "../parts/deed.js";
import { Gauge } from "../parts/gauge.js";
import { Facts, Head } from "../parts/head.js";
import { Labels } from "../parts/labels.js";
import { List } from "../parts/list.js";
import { to } from "../parts/place.js";
import { usePolled } from "../parts/poll.js";
import { Problem } from "../parts/problem.js";
import { Words } from "../parts/prose.js";
import { State } from "../parts/state.js";
import { clock, count, duration, shortTask } from "../parts/words.js";
import { COLUMNS } from "./tasks.js";

const told = ({ node, status }) => `${node} is ${status}.`;

function Drain({ name, deed }) {
  const drain = ({ deadline, force, persist }) =>
    deed.run(() => change("node/drain", { name, deadline, force, persist }), () => `${name} is being drained. It says below what it waits for.`);
  return html`<${Asking} label="Drain…" title="Drain ${name}?" verb="Drain" disabled=${deed.isBusy} act=${drain}>
    <p>It gets no new task. Its tasks of jobs and its data move to other workers; all other tasks run to their end.</p>
    <label>Deadline <input name="deadline" defaultValue="10m" required /></label>
    <label class="check"><input type="checkbox" name="force" value="true" />Stop what still runs then</label>
    <label class="check"><input type="checkbox" name="persist" value="true" />Stay drained across restarts</label>
  <//>`;
}

function Stop({ name, deed }) {
  const stop = ({ deadline }) =>
    deed.run(() => change("node/stop", { name, deadline }), () => `${name} stops its tasks.`);
  return html`<${Asking} label="Stop…" title="Stop all tasks of ${name}?" verb="Stop them" isGrave disabled=${deed.isBusy} act=${stop}>
    <p>Each task is told to stop at once. Those that still run at the deadline are killed.</p>
    <label>Deadline <input name="deadline" defaultValue="30s" required /></label>
  <//>`;
}

function Label({ name, deed }) {
  const label = ({ changes }) =>
    deed.run(() => change("node/label", { name, change: changes.split(/\s+/).filter(Boolean) }), () => `${name} has new labels.`);
  return html`<${Asking} label="Label…" title="Label ${name}" verb="Change labels" disabled=${deed.isBusy} act=${label}>
    <p>Write <code>gpu</code> or <code>zone=a</code> to set a label, and <code>spot-</code> to remove one.</p>
    <label>Changes <input name="changes" required placeholder="gpu zone=a spot-" autocapitalize="off" /></label>
  <//>`;
}

function Forget({ name, deed }) {
  const forget = () => deed.run(() => change("node/forget", { name }), () => `${name} is forgotten.`);
  return html`<${Asking} label="Forget…" title="Forget ${name}?" verb="Forget it" isGrave disabled=${deed.isBusy} act=${forget}>
    <p>Do this where the worker will not come back. It goes from the lists.</p>
  <//>`;
}

function Actions({ node, deed }) {
  const { node: name, state, worker } = node;
  if (!worker) return html`<div class="buttons"><${Forget} name=${name} deed=${deed} /></div>`;
  const turn = (verb) => deed.run(() => change(`node/${verb}`, { name }), told);
  return html`<div class="buttons">
    ${state === "ready"
      ? html`<${Drain} name=${name} deed=${deed} /><button disabled=${deed.isBusy} onClick=${() => turn("standby")}>Standby</button>`
      : html`<button class="main" disabled=${deed.isBusy} onClick=${() => turn("ready")}>Take tasks again</button>`}
    <${Stop} name=${name} deed=${deed} /><${Label} name=${name} deed=${deed} />
  </div>`;
}

function why({ why: reason, ends_in_ms: left }) {
  if (reason) return reason;
  if (left === null || left === undefined) return "runs on, and was not told to stop";
  return left ? `was told to stop, and is ended in ${duration(left)}` : "is being ended";
}

/** What a worker waits for that takes no new task. */
function Blocking({ name }) {
  const { value: progress } = usePolled(addressOf("node/progress", { name }), 2);
  if (!progress) return null;
  const { tasks, blocking, error } = progress;
  return html`<section class="blocking" aria-label="What it waits for">
    <h2>${tasks ? `Waits for ${count(tasks, "task")}` : "No task is left: it can be switched off"}</h2>
    ${error && html`<p class="problem"><${Words} text=${error} /></p>`}
    <ul>${blocking.map((task) => html`<li key=${task.task}>
      <a href=${to("task", { task: task.task })} title=${task.task}>${shortTask(task.task)}</a> <span>${why(task)}</span>
    </li>`)}</ul>
    ${tasks > blocking.length && html`<p class="hint">and ${count(tasks - blocking.length, "other")}</p>`}
  </section>`;
}

function factsOf(node) {
  const { worker, last_seen: seen, control, since, version } = node;
  const known = worker ?? seen ?? {};
  const usage = worker?.usage ?? {};
  return [
    ["Owner", known.owner && html`<a href=${to("node", { name: known.owner })}>${known.owner}</a>`],
    ["Missing since", since && clock(since)],
    ["CPU", worker && html`<${Gauge} percent=${usage.cpu_percent} />`],
    ["Memory", worker && html`<${Gauge} percent=${usage.memory_percent} />`],
    ["Load", worker && html`<${Gauge} percent=${usage.load_percent} />`],
    ["Disk", worker && html`<${Gauge} percent=${usage.disk_percent} />`],
    ["Labels", html`<${Labels} text=${known.labels} />`],
    ["Job classes", known.classes?.join(" ")],
    ["Control node", control && `${control.state ?? "unknown"}, weight ${control.weight}${control.zone && `, zone ${control.zone}`}`],
    ["Addresses", control?.addresses.join(" ")],
    ["Version", version],
  ];
}

const TASKS = COLUMNS.filter(({ name }) => name !== "Worker");

export function Node({ query }) {
  const { name } = query;
  const { value: node, error, again } = usePolled(addressOf("node", { name }));
  const deed = useDeed(again);
  const above = { name: "Nodes", to: to("nodes") };
  if (!node) return html`<${Head} title=${name} above=${above} isName /><${Problem} error=${error} />`;
  return html`<${Head} title=${name} above=${above} isName><${State} word=${node.state} /><//>
    <${Actions} node=${node} deed=${deed} />
    <${Outcome} deed=${deed} />
    ${node.error && html`<p class="problem">${node.error}</p>`}
    ${node.worker && node.state !== "ready" && html`<${Blocking} name=${name} />`}
    <${Facts} facts=${factsOf(node)} />
    <${List} name="tasks" noun="task" page="node" query=${{ node: name, all: true }} place=${query} columns=${TASKS}
      empty=${html`<p>It has no task. <code>phalanx task run ${name} -- PROGRAM</code> gives it one.</p>`} />`;
}
