// The task details page: the task's state, log, events and actions.

import { html } from "../vendor/preact.js";
import { buildUrl, mutate } from "../parts/api.js";
import { ConfirmButton } from "../parts/confirm.js";
import { ActionResult, useAction } from "../parts/action.js";
import { Properties, PageHeader } from "../parts/header.js";
import { History } from "../parts/history.js";
import { Log } from "../parts/log.js";
import { linkTo } from "../parts/router.js";
import { usePolling } from "../parts/poll.js";
import { ErrorMessage } from "../parts/error.js";
import { State } from "../parts/state.js";
import { escapeText } from "../parts/escape.js";
import { ago, attemptName, commandLine, duration } from "../parts/format.js";
import { jobOf } from "./tasks.js";

/** The job classes whose tasks write a log. */
const LOGGING_CLASSES = ["process", "docker"];

function Actions({ task, action }) {
  const endMessage = ({ end }) => `Task ended: ${escapeText(end)}.`;
  const stop = ({ grace }) => action.run(() => mutate("task/stop", { task, grace }), endMessage);
  const kill = () => action.run(() => mutate("task/kill", { task }), endMessage);
  return html`<div class="buttons">
    <${ConfirmButton} label="Stop…" title="Stop this task?" confirmLabel="Stop" disabled=${action.isBusy} onConfirm=${stop}>
      <p>The task is asked to stop, and is killed if it is still running after the grace period.</p>
      <label>Grace period <input name="grace" defaultValue="10s" required /></label>
    <//>
    <${ConfirmButton} label="Kill…" title="Kill this task?" confirmLabel="Kill" isDanger disabled=${action.isBusy} onConfirm=${kill}>
      <p>The task ends immediately and cannot clean up. If it belongs to a job, the job restarts it.</p>
    <//>
  </div>`;
}

function propertiesOf(details) {
  const { node, class: kind, program, instance, running_ms: runningMs, end, ended_ms_ago: ended } = details;
  return [
    ["Worker", html`<a href=${linkTo("node", { name: node })}>${node}</a>`],
    ["Job class", kind],
    ["Program", program?.length > 0 && html`<code>${escapeText(commandLine(program))}</code>`],
    ["Job", instance && html`<a href=${linkTo("job", { name: jobOf(instance) })}>${attemptName(instance)}</a>`],
    [end === null ? "Running for" : "Duration", duration(runningMs)],
    ["Ended", ago(ended)],
    ["Exit status", escapeText(end)],
  ];
}

export function Task({ query: { task } }) {
  const { value: details, error, refresh } = usePolling(buildUrl("task", { task }), 2);
  const action = useAction(refresh);
  const parent = { name: "Tasks", to: linkTo("tasks") };
  if (!details) return html`<${PageHeader} title=${task} parent=${parent} isName /><${ErrorMessage} error=${error} />`;
  const hasEnded = details.end !== null;
  const hasLog = LOGGING_CLASSES.includes(details.class.split("/")[0]);
  return html`<${PageHeader} title=${details.task} parent=${parent} isName><${State} state=${details.state} /><//>
    ${!hasEnded && html`<${Actions} task=${task} action=${action} />`}
    <${ActionResult} action=${action} />
    <${ErrorMessage} error=${error?.status ? error : null} />
    <${Properties} properties=${propertiesOf(details)} />
    ${hasLog ? html`<${Log} task=${task} />` : html`<p class="none">Tasks of this class do not write a log.</p>`}
    <${History} state=${details.state} matches=${(event) => event.task && `${event.node}/${event.task}` === details.task} />`;
}
