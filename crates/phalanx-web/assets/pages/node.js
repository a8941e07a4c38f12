// The node details page: the node's state, usage, tasks and actions.

import { html } from "../vendor/preact.js";
import { useCluster } from "../parts/cluster.js";
import { buildUrl, mutate } from "../parts/api.js";
import { ConfirmButton } from "../parts/confirm.js";
import { ActionResult, useAction } from "../parts/action.js";
import { Gauge } from "../parts/gauge.js";
import { Properties, PageHeader } from "../parts/header.js";
import { Labels } from "../parts/labels.js";
import { List } from "../parts/list.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { RichText } from "../parts/text.js";
import { State } from "../parts/state.js";
import { formatTime, count, duration, shortTask } from "../parts/format.js";
import { COLUMNS } from "./tasks.js";

const statusMessage = ({ node, status }) => `${node} is ${status}.`;

function Drain({ name, action }) {
  const drain = ({ deadline, force, persist }) =>
    action.run(() => mutate("node/drain", { name, deadline, force, persist }), () => `Draining ${name}. Progress is shown below.`);
  return html`<${ConfirmButton} label="Drain…" title="Drain ${name}?" confirmLabel="Drain" disabled=${action.isDisabled} onConfirm=${drain}>
    <p>The worker stops accepting tasks. Its job instances and replicas move to other workers. Other tasks run to completion.</p>
    <label>Deadline <input name="deadline" defaultValue="10m" required /></label>
    <label class="check"><input type="checkbox" name="force" value="true" />Stop remaining tasks at the deadline</label>
    <label class="check"><input type="checkbox" name="persist" value="true" />Stay drained across restarts</label>
  <//>`;
}

function Stop({ name, action }) {
  const stop = ({ deadline }) =>
    action.run(() => mutate("node/stop", { name, deadline }), () => `Stopping all tasks on ${name}.`);
  return html`<${ConfirmButton} label="Stop…" title="Stop all tasks on ${name}?" confirmLabel="Stop tasks" isDanger disabled=${action.isDisabled} onConfirm=${stop}>
    <p>All tasks are asked to stop now. Tasks that are still running at the deadline are killed.</p>
    <label>Deadline <input name="deadline" defaultValue="30s" required /></label>
  <//>`;
}

function Label({ name, action }) {
  const label = ({ changes }) =>
    action.run(() => mutate("node/label", { name, change: changes.split(/\s+/).filter(Boolean) }), () => `Updated the labels of ${name}.`);
  return html`<${ConfirmButton} label="Label…" title="Label ${name}" confirmLabel="Change labels" disabled=${action.isDisabled} onConfirm=${label}>
    <p>Enter <code>gpu</code> or <code>zone=a</code> to set a label, and <code>spot-</code> to remove one.</p>
    <label>Changes <input name="changes" required placeholder="gpu zone=a spot-" autocapitalize="off" /></label>
  <//>`;
}

function Forget({ name, action }) {
  const forget = () => action.run(() => mutate("node/forget", { name }), () => `Removed ${name} from the node list.`);
  return html`<${ConfirmButton} label="Forget…" title="Forget ${name}?" confirmLabel="Forget" isDanger disabled=${action.isDisabled} onConfirm=${forget}>
    <p>This removes the worker from the node list. Use it only if the worker will not return.</p>
  <//>`;
}

function Actions({ node, action }) {
  const { node: name, state, worker } = node;
  if (!worker) return html`<div class="buttons"><${Forget} name=${name} action=${action} /></div>`;
  const setState = (verb) => action.run(() => mutate(`node/${verb}`, { name }), statusMessage);
  return html`<div class="buttons">
    ${state === "ready"
      ? html`<${Drain} name=${name} action=${action} /><button disabled=${action.isDisabled} onClick=${() => setState("standby")}>Standby</button>`
      : html`<button class="main" disabled=${action.isDisabled} onClick=${() => setState("ready")}>Mark ready</button>`}
    <${Stop} name=${name} action=${action} /><${Label} name=${name} action=${action} />
  </div>`;
}

function blockingReason({ why: reason, ends_in_ms: remainingMs }) {
  if (reason) return reason;
  if (remainingMs === null || remainingMs === undefined) return "still running";
  return remainingMs ? `stop requested, will be killed in ${duration(remainingMs)}` : "being killed";
}

/** Lists the tasks that a draining, stopping or standby worker is still running. */
function Blocking({ name }) {
  const { value: progress, error: failure } = usePolling(buildUrl("node/progress", { name }), 2);
  const { isDown } = useCluster();
  // An outdated "No tasks remain" would invite a shutdown.
  if (!progress || failure || isDown) return null;
  const { tasks, blocking, error } = progress;
  return html`<section class="blocking" aria-label="Remaining tasks">
    <h2>${tasks ? `Waiting for ${count(tasks, "task")}` : "No tasks remain: the worker can be shut down"}</h2>
    ${error && html`<p class="problem"><${RichText} text=${error} /></p>`}
    <ul>${blocking.map((task) => html`<li key=${task.task}>
      <a href=${linkTo("task", { task: task.task })} title=${task.task}>${shortTask(task.task)}</a> <span>${blockingReason(task)}</span>
    </li>`)}</ul>
    ${tasks > blocking.length && html`<p class="hint">and ${count(tasks - blocking.length, "more task")}</p>`}
  </section>`;
}

function propertiesOf(node) {
  const { worker, last_seen: seen, control, since, version } = node;
  const info = worker ?? seen ?? {};
  const usage = worker?.usage ?? {};
  return [
    ["Owner", info.owner && html`<a href=${linkTo("node", { name: info.owner })}>${info.owner}</a>`],
    ["Missing since", since && formatTime(since)],
    ["CPU", worker && html`<${Gauge} percent=${usage.cpu_percent} />`],
    ["Memory", worker && html`<${Gauge} percent=${usage.memory_percent} />`],
    ["Load", worker && html`<${Gauge} percent=${usage.load_percent} />`],
    ["Disk", worker && html`<${Gauge} percent=${usage.disk_percent} />`],
    ["Labels", html`<${Labels} text=${info.labels} />`],
    ["Job classes", info.classes?.filter((name) => !name.startsWith("phalanx.")).join(", ")],
    ["Control node", control && `${control.state ?? "unknown"}, weight ${control.weight}${control.zone && `, zone ${control.zone}`}`],
    ["Addresses", control?.addresses.join(" ")],
    ["Version", version],
  ];
}

const TASKS = COLUMNS.filter(({ name }) => name !== "Worker");

export function Node({ query }) {
  const { name } = query;
  const { access } = useCluster();
  const { value: node, error, refresh } = usePolling(buildUrl("node", { name }));
  const action = useAction(refresh);
  const parent = { name: "Nodes", to: linkTo("nodes") };
  if (!node) return html`<${PageHeader} title=${name} parent=${parent} isName /><${Placeholder} error=${error} />`;
  return html`<${PageHeader} title=${name} parent=${parent} isName><${State} state=${node.state} />
      ${access.isAdmin && html`<${Actions} node=${node} action=${action} />`}<//>
    <${ActionResult} action=${action} />
    ${node.error && html`<p class="problem">${node.error}</p>`}
    ${node.worker && node.state !== "ready" && html`<${Blocking} name=${name} />`}
    <${Properties} properties=${propertiesOf(node)} />
    <${List} name="tasks" noun="task" page="node" query=${{ node: name, all: true }} params=${query} columns=${TASKS}
      empty=${node.worker ? html`<p>No tasks. Start one with <code>phalanx task run ${name} -- PROGRAM</code>.</p>` : "The node is not connected, so its tasks are unknown."} />`;
}
