// The schedule details page: the schedule's problems, settings, next ticks, recent runs and actions.

import { html } from "../vendor/preact.js";
import { useCluster } from "../parts/cluster.js";
import { buildUrl, mutate } from "../parts/api.js";
import { ActionResult, useAction } from "../parts/action.js";
import { ConfirmButton } from "../parts/confirm.js";
import { Placeholder } from "../parts/error.js";
import { Graph } from "../parts/graph.js";
import { Properties, PageHeader } from "../parts/header.js";
import { usePolling } from "../parts/poll.js";
import { linkTo, navigate } from "../parts/router.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { RichText } from "../parts/text.js";
import { Tick, inZone } from "../parts/tick.js";
import { escapeText } from "../parts/escape.js";
import { commandLine, count, duration, number } from "../parts/format.js";
import { ScheduleState } from "./schedules.js";

function Actions({ schedule: { name, state, problems }, action }) {
  const button = (label, verb, describe) => html`<button disabled=${action.isDisabled} onClick=${() => action.run(() => mutate(`schedule/${verb}`, { name }), describe)}>${label}</button>`;
  const remove = () => action.run(() => mutate("schedule", { name }, { method: "DELETE" }), () => navigate("schedules"));
  const hasFailures = problems.some(({ kind }) => kind === "failed" || kind === "missed");
  return html`<div class="buttons">
    ${button("Run now", "run", ({ batch }) => `Started ${batch}.`)}
    ${state === "active" ? button("Pause", "pause", () => `Paused ${name}.`) : button("Resume", "resume", () => `Resumed ${name}.`)}
    ${state === "active" && hasFailures && button("Acknowledge", "resume", () => "Acknowledged the failed and missed runs.")}
    <${ConfirmButton} label="Remove…" title="Remove ${name}?" confirmLabel="Remove" isDanger disabled=${action.isDisabled} onConfirm=${remove}>
      <p>This deletes the schedule and its history. The batches of its runs are kept.</p>
    <//>
  </div>`;
}

function propertiesOf({ every, time_zone: zone, missed, overlap, owner, totals, template }) {
  return [
    ["Every", html`<code>${escapeText(every)}</code>`],
    ["Time zone", escapeText(zone)],
    ["Missed ticks", missed],
    ["Overlapping runs", overlap],
    ["Command", template?.command && html`<code>${escapeText(commandLine(template.command))}</code>`],
    ["Runs as", escapeText(owner)],
    ["Runs", `${number(totals.started)} started, ${number(totals.succeeded)} succeeded, ${number(totals.failed)} failed`],
    ["Ticks without a run", `${number(totals.skipped)} skipped, ${number(totals.missed)} missed`],
  ];
}

function columnsOf(zone) {
  const time = ({ tick, batch, kept }) => (kept ? html`<a href=${linkTo("batch", { name: batch })}>${inZone(tick, zone)}</a>` : inZone(tick, zone));
  const details = ({ ticks, last_tick: last, reason }) => [ticks === 0 && "manual run", ticks > 1 && `${count(ticks, "tick")} until ${inZone(last, zone)}`, reason];
  return [
    { name: "Tick", cell: time },
    { name: "Outcome", cell: ({ outcome }) => html`<${State} state=${outcome} />` },
    { name: "Duration", wide: true, numeric: true, cell: ({ started, finished }) => started && finished && duration(Date.parse(finished) - Date.parse(started)) },
    { name: "Details", wide: true, cell: (run) => html`<${RichText} text=${details(run).filter(Boolean).join(": ")} />` },
  ];
}

export function Schedule({ query: { name } }) {
  const { value: schedule, error, refresh } = usePolling(buildUrl("schedule", { name }));
  const action = useAction(refresh);
  const { access } = useCluster();
  const parent = { name: "Schedules", to: linkTo("schedules") };
  if (!schedule) return html`<${PageHeader} title=${name} parent=${parent} isName /><${Placeholder} error=${error} />`;
  const { state, problems, next, runs, template, time_zone: zone } = schedule;
  return html`<${PageHeader} title=${name} parent=${parent} isName><${ScheduleState} schedule=${schedule} />
      ${access.mayChange(schedule.owner, template?.class) && html`<${Actions} schedule=${schedule} action=${action} />`}<//>
    <${ActionResult} action=${action} />
    ${problems.map(({ text, remedy }) => html`<div class="problem"><p>This schedule needs attention: <${RichText} text=${text} />.</p><p class="remedy"><${RichText} text=${remedy} /></p></div>`)}
    <${Properties} properties=${propertiesOf(schedule)} />
    ${template?.steps.length > 0 && html`<section><h2>Steps</h2><${Graph} steps=${template.steps} isTemplate /></section>`}
    <section><h2>Next ticks${state !== "active" && ", which are skipped until the schedule is resumed"}</h2>
      <ol class=${state === "active" ? "" : "none"}>${next.map((time) => html`<li key=${time}><${Tick} time=${time} zone=${zone} isFull /></li>`)}</ol></section>
    <section><h2>Recent runs</h2>
      <${Table} label="Recent runs" columns=${columnsOf(zone)} rows=${runs} keyOf=${({ tick, batch }) => tick + batch} empty="No runs yet." /></section>`;
}
