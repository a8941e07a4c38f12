// The job details page: the job's settings, instances, recent attempts, logs and actions.

import { html } from "../vendor/preact.js";
import { useCluster } from "../parts/cluster.js";
import { buildUrl, mutate } from "../parts/api.js";
import { ConfirmButton } from "../parts/confirm.js";
import { ActionResult, useAction } from "../parts/action.js";
import { Properties, PageHeader } from "../parts/header.js";
import { Events } from "../parts/events.js";
import { Log } from "../parts/log.js";
import { Output } from "../parts/ansi.js";
import { recording } from "../parts/recording.js";
import { linkTo, navigate } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { commandLine, count, duration, instanceName, shortTask } from "../parts/format.js";
import { AttemptTask } from "./attempt.js";
import { cpuOf, memoryOf } from "./tasks.js";
import { Definition, Versions } from "./versions.js";

function Scale({ job, action }) {
  const scale = (event) => {
    event.preventDefault();
    const { to: desired } = Object.fromEntries(new FormData(event.currentTarget));
    action.run(() => mutate("job/scale", { name: job.name, to: desired }), () => `Scaled ${job.name} to ${count(Number(desired), "instance")}.`);
  };
  return html`<form class="scale" onSubmit=${scale}>
    <label>Count <input name="to" type="number" min="0" max="100000" required defaultValue=${job.count} /></label>
    <button disabled=${action.isDisabled}>Scale</button>
  </form>`;
}

function Actions({ job, action }) {
  const { name } = job;
  const handler = (verb, message) => () => action.run(() => mutate(`job/${verb}`, { name }), () => `${message} ${name}.`);
  const remove = () => action.run(() => mutate("job", { name }, { method: "DELETE" }), () => `Removed ${name}. Its tasks are stopping.`);
  return html`<div class="buttons">
    ${typeof job.count === "number" && !job.stopped && html`<${Scale} key=${job.count} job=${job} action=${action} />`}
    ${["failed", "paused"].includes(job.status) && html`<button disabled=${action.isDisabled} onClick=${handler("start", "Retrying")}>Retry</button>`}
    ${!job.stopped && html`<${ConfirmButton} label="Restart…" title="Restart ${name}?" confirmLabel="Restart" disabled=${action.isDisabled} onConfirm=${handler("restart", "Restarting")}>
      <p>This replaces the job's tasks with a rolling update, ${job.update.max_parallel} at a time.</p>
    <//>`}
    ${job.stopped
      ? html`<button class="main" disabled=${action.isDisabled} onClick=${handler("start", "Starting")}>Start</button>`
      : html`<${ConfirmButton} label="Stop…" title="Stop ${name}?" confirmLabel="Stop" disabled=${action.isDisabled} onConfirm=${handler("stop", "Stopping")}>
          <p>This stops the job's tasks. The job is kept, so you can start it again.</p>
        <//>`}
    <${ConfirmButton} label="Remove…" title="Remove ${name}?" confirmLabel="Remove" isDanger disabled=${action.isDisabled} onConfirm=${remove}>
      <p>This stops the job's tasks and deletes the job. To recreate it, apply its job file.</p>
    <//>
  </div>`;
}

const nameOf = (job, instance, attempt) => `${instanceName(job, instance)} attempt ${attempt}`;

const healthOf = ({ state, healthy }) => state === "running" && html`<${State} state=${typeof healthy === "boolean" && (healthy ? "passing" : "failing")} />`;

/** The number of instances whose usage is shown. Each takes a request to its worker. */
const USAGE_MAX = 20;

function Usage({ task }) {
  const { value, error } = usePolling(task && buildUrl("task", { task }), 5, { isQueued: true, isQuiet: true });
  const usage = error ? null : value?.usage;
  return usage ? html`${cpuOf(usage)}, ${memoryOf(usage)}` : cpuOf(null);
}

const columnsOf = ({ name, has_health_check: isChecked, instances, task_version: current }) => [
  { name: "Instance", cell: ({ instance }) => instanceName(name, instance) },
  { name: "State", cell: ({ state, failures }) => html`<${State} state=${state} />${failures > 0 && html` <small class="alarm wide">${count(failures, "failure")} in a row</small>`}` },
  ...(isChecked ? [{ name: "Health", cell: healthOf }] : []),
  { name: "Worker", cell: ({ node }) => node && html`<a href=${linkTo("node", { name: node })}>${node}</a>` },
  { name: "Attempt", wide: true, numeric: true, cell: ({ attempt }) => attempt },
  { name: "Task version", wide: true, numeric: true, cell: ({ task_version: version }) => html`${version !== current && html`<small>outdated</small> `}${version}` },
  { name: "CPU, memory", wide: true, numeric: true, cell: (row) => row.state === "running" && instances.indexOf(row) < USAGE_MAX && html`<${Usage} task=${row.task} />` },
  { name: "Running for", wide: true, numeric: true, cell: ({ running_ms: ms }) => duration(ms) },
  { name: "Task", wide: true, cell: ({ task }) => task && html`<a href=${linkTo("task", { task })} title=${task}>${shortTask(task)}</a>` },
];

/** Shows the exit status and final output lines of each instance's last ended attempt. */
function EndedAttempts({ job, instances }) {
  const attempts = instances.flatMap(({ instance, ended }) => ended.slice(-1).map((last) => ({ ...last, name: nameOf(job, instance, last.attempt) })));
  if (!attempts.length) return null;
  return html`<section><h2>Last ended attempts</h2><ul class="attempts">
    ${attempts.map(({ name, node, state, reason, last_lines: lines }) => html`<li key=${name}>
      <p><${State} state=${state} /> ${node ? html`<a href=${linkTo("attempt", { node, name })}>${name}</a> on ${node}` : name}: ${escapeText(reason)}</p>
      ${lines.length > 0 && html`<${Output} text=${lines.join("\n")} />`}
    </li>`)}
  </ul></section>`;
}

function describeCheck({ command, port, http, every_seconds: every, failures_max: failures }) {
  const probe = command ? commandLine(command) : port ? `port ${port}` : http ? `HTTP ${http}` : "check";
  return html`<code>${escapeText(probe)}</code> every ${duration(every * 1000)}, restart after ${count(failures, "failure")}`;
}

function propertiesOf(job) {
  const { restart, on_lost: lost } = job;
  return [
    ["Count", job.count === "per-node" ? "one per matching node" : job.count],
    ["Program", job.program.length > 0 && html`<code>${escapeText(commandLine(job.program))}</code>`],
    ["Job class", job.class],
    ["Selector", job.where && html`<a href=${linkTo("nodes", { where: job.where })}>${job.where}</a>`],
    ["Needs", job.needs],
    ["Health check", job.health ? describeCheck(job.health) : job.has_health_check ? "hidden" : "none"],
    ["Restart policy", `${restart.when}, backoff ${duration(restart.pause_initial_seconds * 1000)} to ${duration(restart.pause_max_seconds * 1000)}`],
    ["On worker loss", lost.replace_after_seconds !== null && `replace after ${duration(lost.replace_after_seconds * 1000)}`],
    ["Owner", job.owner ? `${job.owner}${job.shared ? " (shared)" : ""}` : "None (shared)"],
    ["Version", `${job.version} (task version ${job.task_version})`],
  ];
}

function Summary({ job }) {
  const running = job.instances.filter(({ state }) => state === "running").length;
  return html`<${Properties} properties=${propertiesOf(job)} />
    <h2>${count(job.instances.length + job.more, "instance")}, ${job.more > 0 && "at least "}${running} running</h2>
    <${Table} label="Instances" columns=${columnsOf(job)} rows=${job.instances} keyOf=${({ instance }) => instance}
      empty=${html`<p>No instances are scheduled. If the job is waiting, the reason is shown above.</p>`} />
    ${job.more > 0 && html`<p class="hint">and ${job.more} more. Run <code>phalanx task ls</code> to list them.</p>`}
    <${EndedAttempts} job=${job.name} instances=${job.instances} />
    <${Events} state=${`${job.version} ${job.status} ${running}`} matches=${(event) => event.job === job.name} />`;
}

/** Shows the log of one instance: of its current task, or else of its last attempt. */
function Logs({ job, query }) {
  const chosen = job.instances.find(({ instance }) => instance === query.instance) ?? job.instances[0];
  if (!chosen) return html`<p class="empty">The job has no instances.</p>`;
  const last = chosen.ended.findLast(({ node }) => node);
  const lastName = last && nameOf(job.name, chosen.instance, last.attempt);
  const log = (task) => html`<${Log} task=${task} kind=${job.class} />`;
  const choose = (event) => navigate("job", { ...query, instance: event.target.value }, { replace: true });
  const hasStarted = chosen.task && chosen.state !== "starting";
  return html`<div class="filter"><label>Instance<select value=${chosen.instance} onChange=${choose}>
      ${job.instances.map(({ instance }) => html`<option key=${instance} value=${instance}>${instanceName(job.name, instance)}</option>`)}</select></label>
      <p class="hint">${hasStarted ? `Attempt ${chosen.attempt} on ${chosen.node}` : last && `Attempt ${last.attempt} on ${last.node}, which has ended`}</p></div>
    ${hasStarted ? log(chosen.task) : last ? html`<${AttemptTask} key=${lastName} node=${last.node} name=${lastName} show=${log} />` : html`<p class="empty">This instance has not started yet.</p>`}`;
}

const TABS = [
  { tab: "", label: "Summary", view: Summary },
  { tab: "definition", label: "Definition", view: Definition },
  { tab: "versions", label: "Versions", view: Versions },
  { tab: "logs", label: "Logs", view: Logs },
];

export function Job({ query }) {
  const { name } = query;
  const { value: job, error, refresh } = usePolling(buildUrl("job", { name }), 2);
  const action = useAction(refresh);
  const { access } = useCluster();
  const parent = { name: "Jobs", to: linkTo("jobs") };
  if (!job) return html`<${PageHeader} title=${name} parent=${parent} isName /><${Placeholder} error=${error} />`;
  const tabs = TABS.filter(({ tab }) => tab !== "logs" || access.mayReadLogs(job.class));
  const current = tabs.find(({ tab }) => tab === query.tab) ?? tabs[0];
  return html`<${PageHeader} title=${name} parent=${parent} isName><${State} state=${job.status} />
      ${access.mayRun(job.class) && html`<${Actions} job=${job} action=${action} />`}<//>
    <${ActionResult} action=${action} />
    ${job.waits && html`<p class="blocking">${escapeText(job.waits[0].toUpperCase() + job.waits.slice(1))}</p>`}
    ${!recording && html`<nav class="tabs" aria-label="Job">${tabs.map(({ tab, label }) => html`<a key=${tab} href=${linkTo("job", { name, tab })}
      aria-current=${tab === current.tab ? "page" : undefined}>${label}</a>`)}</nav>`}
    <${current.view} job=${job} query=${query} action=${action} />`;
}
