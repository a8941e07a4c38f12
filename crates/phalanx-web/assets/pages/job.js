// The job details page: the job's spec, instances, recent attempts and actions.

import { html } from "../vendor/preact.js";
import { buildUrl, mutate } from "../parts/api.js";
import { ConfirmButton } from "../parts/confirm.js";
import { ActionResult, useAction } from "../parts/action.js";
import { Properties, PageHeader } from "../parts/header.js";
import { History } from "../parts/history.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { ErrorMessage } from "../parts/error.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { escapeText } from "../parts/escape.js";
import { commandLine, count, duration, instanceName, shortTask } from "../parts/format.js";

function Scale({ job, action }) {
  const scale = (event) => {
    event.preventDefault();
    const { to: desired } = Object.fromEntries(new FormData(event.currentTarget));
    action.run(() => mutate("job/scale", { name: job.name, to: desired }), () => `Scaled ${job.name} to ${count(Number(desired), "instance")}.`);
  };
  return html`<form class="scale" onSubmit=${scale}>
    <label>Count <input name="to" type="number" min="0" max="100000" required defaultValue=${job.count} /></label>
    <button class="main" disabled=${action.isBusy}>Scale</button>
  </form>`;
}

function Actions({ job, action }) {
  const { name } = job;
  const handler = (verb, message) => () => action.run(() => mutate(`job/${verb}`, { name }), () => `${message} ${name}.`);
  const remove = () => action.run(() => mutate("job", { name }, { method: "DELETE" }), () => `Removed ${name}. Its tasks are stopping.`);
  return html`<div class="buttons">
    ${typeof job.count === "number" && !job.stopped && html`<${Scale} job=${job} action=${action} />`}
    ${["failed", "paused"].includes(job.status) && html`<button disabled=${action.isBusy} onClick=${handler("start", "Retrying")}>Retry</button>`}
    ${job.stopped
      ? html`<button class="main" disabled=${action.isBusy} onClick=${handler("start", "Starting")}>Start</button>`
      : html`<${ConfirmButton} label="Stop…" title="Stop ${name}?" confirmLabel="Stop" disabled=${action.isBusy} onConfirm=${handler("stop", "Stopping")}>
          <p>This stops the job's tasks. The job is kept, so you can start it again.</p>
        <//>`}
    <${ConfirmButton} label="Remove…" title="Remove ${name}?" confirmLabel="Remove" isDanger disabled=${action.isBusy} onConfirm=${remove}>
      <p>This stops the job's tasks and deletes the job. To recreate it, apply its job file.</p>
    <//>
  </div>`;
}

const columnsOf = (job) => [
  { name: "Instance", cell: ({ instance }) => instanceName(job, instance) },
  { name: "State", cell: ({ state }) => html`<${State} state=${state} />` },
  { name: "Attempt", numeric: true, cell: ({ attempt }) => attempt },
  { name: "Worker", cell: ({ node }) => node && html`<a href=${linkTo("node", { name: node })}>${node}</a>` },
  { name: "Duration", wide: true, cell: ({ running_ms: ms }) => duration(ms) },
  { name: "Task", wide: true, cell: ({ task }) => task && html`<a href=${linkTo("task", { task })} title=${task}>${shortTask(task)}</a>` },
];

/** Shows the exit status and final output lines of each instance's last ended attempt. */
function EndedAttempts({ job, instances }) {
  const attempts = instances.flatMap(({ instance, ended }) => (ended.length ? [{ instance, ...ended.at(-1) }] : []));
  if (!attempts.length) return null;
  return html`<section><h2>Last ended attempts</h2><ul class="attempts">
    ${attempts.map((last) => html`<li key=${last.instance}>
      <p><strong>${instanceName(job, last.instance)}</strong> attempt ${last.attempt}${last.node && ` on ${last.node}`} <${State} state=${last.state} /> ${escapeText(last.reason)}</p>
      ${last.last_lines.length > 0 && html`<pre>${escapeText(last.last_lines.join("\n"))}</pre>`}
    </li>`)}
  </ul></section>`;
}

function propertiesOf(job) {
  const { restart, on_lost: lost } = job;
  return [
    ["Reason", job.waits && html`<strong>${escapeText(job.waits)}</strong>`],
    ["Count", job.count === "per-node" ? "one per matching node" : job.count],
    ["Program", job.program.length > 0 && html`<code>${escapeText(commandLine(job.program))}</code>`],
    ["Job class", job.class],
    ["Selector", job.where && html`<a href=${linkTo("nodes", { where: job.where })}>${job.where}</a>`],
    ["Restart policy", `${restart.when}, backoff ${duration(restart.pause_initial_seconds * 1000)} to ${duration(restart.pause_max_seconds * 1000)}`],
    ["On worker loss", lost.replace_after_seconds !== null && `replace after ${duration(lost.replace_after_seconds * 1000)}`],
    ["Version", `${job.version} (task version ${job.task_version})`],
  ];
}

export function Job({ query: { name } }) {
  const { value: job, error, refresh } = usePolling(buildUrl("job", { name }), 2);
  const action = useAction(refresh);
  const parent = { name: "Jobs", to: linkTo("jobs") };
  if (!job) return html`<${PageHeader} title=${name} parent=${parent} isName /><${ErrorMessage} error=${error} />`;
  const running = job.instances.filter(({ state }) => state === "running").length;
  return html`<${PageHeader} title=${name} parent=${parent} isName><${State} state=${job.status} /><//>
    <${Actions} job=${job} action=${action} />
    <${ActionResult} action=${action} />
    <${ErrorMessage} error=${error?.status ? error : null} />
    <${Properties} properties=${propertiesOf(job)} />
    <h2>${count(job.instances.length + job.more, "instance")}, ${running} running</h2>
    <${Table} label="Instances" columns=${columnsOf(job.name)} rows=${job.instances} keyOf=${({ instance }) => instance}
      empty=${html`<p>No instances are scheduled. If the job is waiting, the reason is shown above.</p>`} />
    ${job.more > 0 && html`<p class="hint">and ${job.more} more. Run <code>phalanx task ls</code> to list them.</p>`}
    <${EndedAttempts} job=${job.name} instances=${job.instances} />
    <${History} state=${`${job.version} ${job.status} ${running}`} matches=${(event) => event.job === name} />`;
}
