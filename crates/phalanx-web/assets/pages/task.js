// The task details page: the task's state, log, events and actions.

import { html } from "../vendor/preact.js";
import { useCluster } from "../parts/cluster.js";
import { DEADLINE, buildUrl, mutate } from "../parts/api.js";
import { LiveChart } from "../parts/chart.js";
import { ConfirmButton } from "../parts/confirm.js";
import { ActionResult, useAction } from "../parts/action.js";
import { Properties, PageHeader } from "../parts/header.js";
import { Events } from "../parts/events.js";
import { Log } from "../parts/log.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";
import { State } from "../parts/state.js";
import { escapeText } from "../parts/escape.js";
import { ago, attemptName, commandLine, duration } from "../parts/format.js";
import { jobOf } from "./tasks.js";

const POLL_SECONDS = 2;

function Actions({ task, action }) {
  const endMessage = ({ end }) => `Task ended: ${escapeText(end)}.`;
  const stop = ({ grace }) => action.run(() => mutate("task/stop", { task, grace: `${grace}s` }, { deadline: Number(grace) + DEADLINE }), endMessage);
  const kill = () => action.run(() => mutate("task/kill", { task }), endMessage);
  return html`<div class="buttons">
    <${ConfirmButton} label="Stop…" title="Stop this task?" confirmLabel="Stop" disabled=${action.isDisabled} onConfirm=${stop}>
      <p>The task is asked to stop, and is killed if it is still running after the grace period.</p>
      <label>Grace period in seconds <input name="grace" type="number" min="0" max="86400" defaultValue="10" required /></label>
    <//>
    <${ConfirmButton} label="Kill…" title="Kill this task?" confirmLabel="Kill" isDanger disabled=${action.isDisabled} onConfirm=${kill}>
      <p>The task ends immediately and cannot clean up. If it belongs to a job, the job restarts it.</p>
    <//>
  </div>`;
}

function propertiesOf(details) {
  const { name, node, class: kind, program, instance, running_ms: runningMs, end, ended_ms_ago: ended } = details;
  return [
    ["Name", name && escapeText(name)],
    ["Worker", html`<a href=${linkTo("node", { name: node })}>${node}</a>`],
    ["Job class", kind],
    ["Program", program?.length > 0 && html`<code>${escapeText(commandLine(program))}</code>`],
    ["Job", instance && html`<a href=${linkTo("job", { name: jobOf(instance) })}>${attemptName(instance)}</a>`],
    [end === null ? "Running for" : "Duration", duration(runningMs)],
    ["CPU time", duration(details.usage?.cpu_ms)],
    ["Ended", ago(ended)],
    ["Exit status", escapeText(end)],
  ];
}

function Usage({ usage: { cpu_percent: cpu, memory_bytes: memory }, until }) {
  return html`<section class="charts compact" aria-label="Usage">
    <${LiveChart} name="CPU, of one core" unit=" %" value=${cpu} until=${until} seconds=${POLL_SECONDS} />
    <${LiveChart} name="Memory" unit=" MiB" value=${memory / 2 ** 20} until=${until} seconds=${POLL_SECONDS} />
  </section>`;
}

export function Task({ query: { task } }) {
  const { value: details, error, updatedAt, refresh } = usePolling(buildUrl("task", { task }), POLL_SECONDS);
  const action = useAction(refresh);
  const { access } = useCluster();
  const parent = { name: "Tasks", to: linkTo("tasks") };
  if (!details) return html`<${PageHeader} title=${task} parent=${parent} isName /><${Placeholder} error=${error} />`;
  return html`<${PageHeader} title=${details.task} parent=${parent} isName><${State} state=${details.state} />
      ${details.end === null && access.mayRun(details.class) && html`<${Actions} task=${details.task} action=${action} />`}<//>
    <${ActionResult} action=${action} />
    <${Properties} properties=${propertiesOf(details)} />
    ${details.usage && html`<${Usage} usage=${details.usage} until=${updatedAt} />`}
    <${Log} task=${details.task} kind=${details.class} />
    <${Events} state=${details.state} matches=${(event) => event.task && `${event.node}/${event.task}` === details.task} />`;
}
