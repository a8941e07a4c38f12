// The details page of a batch, a pipeline or a step: its graph, progress, items, timeline, throughput, failures and actions.

import { html, useEffect, useState } from "../vendor/preact.js";
import { useCluster } from "../parts/cluster.js";
import { buildUrl, mutate } from "../parts/api.js";
import { ActionResult, useAction } from "../parts/action.js";
import { LiveChart } from "../parts/chart.js";
import { ConfirmButton } from "../parts/confirm.js";
import { ErrorMessage, Placeholder } from "../parts/error.js";
import { Graph } from "../parts/graph.js";
import { Properties, PageHeader } from "../parts/header.js";
import { Item, Items, runTime } from "../parts/items.js";
import { usePolling } from "../parts/poll.js";
import { Progress } from "../parts/progress.js";
import { recording } from "../parts/recording.js";
import { linkTo, navigate } from "../parts/router.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { RichText } from "../parts/text.js";
import { Timeline } from "../parts/timeline.js";
import { escapeText } from "../parts/escape.js";
import { bytes, commandLine, count, duration, formatTime, number } from "../parts/format.js";

const POLL_SECONDS = 2;

/** The actions name the batch by its ID, so that they never reach a newer batch of the same name. */
function Actions({ batch: { id, name, state, open, failed, finished, step, each, steps }, action }) {
  const handler = (verb, message) => () => action.run(() => mutate(`batch/${verb}`, { name: id }), () => `${message} ${name}.`);
  const button = (label, onClick) => html`<button disabled=${action.isDisabled} onClick=${onClick}>${label}</button>`;
  const remove = () => action.run(() => mutate("batch", { name: id }, { method: "DELETE" }), () => navigate("batches"));
  const isActive = !finished && state !== "submitting";
  // The step in `each` closes its dependant.
  const isQueue = steps.length ? steps.some((other) => other.open && !other.each) : open && !each;
  return html`<div class="buttons">
    ${state === "running" && button("Pause", handler("pause", "Paused"))}
    ${state === "paused" && button("Resume", handler("resume", "Resumed"))}
    ${(failed > 0 || [{ state }, ...steps].some((part) => ["failed", "cancelled"].includes(part.state))) && button("Retry", handler("retry", "Retrying"))}
    ${isActive && isQueue && html`<${ConfirmButton} label="Close…" title="Close ${name}?" confirmLabel="Close" disabled=${action.isDisabled} onConfirm=${handler("close", "Closed")}>
      <p>The batch accepts no further items, and finishes with those that it has.</p>
    <//>`}
    ${isActive
      ? html`<${ConfirmButton} label="Cancel batch…" title="Cancel ${name}?" confirmLabel="Cancel batch" isDanger disabled=${action.isDisabled} onConfirm=${handler("cancel", "Cancelled")}>
          <p>This stops the running items. The results are kept, and you can retry the rest.</p>
        <//>`
      : !step && html`<${ConfirmButton} label="Remove…" title="Remove ${name}?" confirmLabel="Remove" isDanger disabled=${action.isDisabled} onConfirm=${remove}>
          <p>This deletes the batch with its results and files.</p>
        <//>`}
  </div>`;
}

function propertiesOf(batch) {
  const needs = Object.entries(batch.needs).map(([name, amount]) => `${name} ${name === "memory" ? bytes(amount) : amount}`);
  const linkToStep = (step) => html`<a href=${linkTo("batch", { name: `${batch.pipeline}:${step}` })}>${step}</a>`;
  const linkToSteps = (steps) => steps.length > 0 && html`<span class="labels">${steps.map(linkToStep)}</span>`;
  return [
    ["Progress", html`<${Progress} batch=${batch} />`],
    ["Results", `${number(batch.succeeded)} succeeded${batch.cached ? ` (${number(batch.cached)} cached)` : ""}, ${number(batch.failed)} failed${batch.retried ? `, ${count(batch.retried, "attempt")} retried` : ""}`],
    ["Running", !batch.finished && (batch.running === null ? "unknown" : `${count(batch.running, "item")} on ${count(Object.keys(batch.workers).length, "worker")}`)],
    ["Time left", batch.eta_seconds !== null && duration(batch.eta_seconds * 1000)],
    ["Command", batch.command && html`<code>${escapeText(commandLine(batch.command))}</code>`],
    ["Uploads", batch.uploads && `${count(batch.uploads.files, "file")} (${bytes(batch.uploads.bytes)})`],
    ["Shared", batch.shared && `${count(batch.shared.files, "file")} (${bytes(batch.shared.bytes)})`],
    ["Items from", batch.each && !batch.join?.length && linkToStep(batch.each)],
    ["Joins", linkToSteps(batch.join ?? [])],
    ["After", linkToSteps(batch.after.filter((step) => !batch.join?.includes(step)))],
    ["Job class", !batch.steps.length && escapeText(batch.class)],
    ["Needs", escapeText(needs.join(", "))],
    ["Submitted with", batch.submitted_settings && escapeText(batch.submitted_settings.summary)],
    ["Peak memory", batch.peak_memory && `${bytes(batch.peak_memory)} in item ${batch.peak_memory_item}`],
    ["Stragglers", batch.stragglers?.length > 0 && html`<span class="labels">${batch.stragglers.map(({ item, seconds }) =>
      html`<a href=${linkTo("batch", { name: batch.name, item })}>item ${item} (${runTime(seconds)})</a>`)}</span>`],
    ["Suspect workers", batch.suspect_workers.map(({ worker, failed, attempts }) => `${worker} failed ${number(failed)} of its last ${number(attempts)} attempts`).join(", ")],
    ["Selector", batch.selector && html`<a href=${linkTo("nodes", { where: batch.selector })}>${escapeText(batch.selector)}</a>`],
    ["Submitted", `${formatTime(batch.created)} by ${escapeText(batch.owner)}`],
    ["Finished", batch.finished && formatTime(batch.finished)],
    ["Scheduler", batch.scheduler],
  ];
}

function Attempts({ batch }) {
  const { value, error } = usePolling(buildUrl("batch/timeline", { name: batch.id, limit: 1000, running: true }), batch.finished ? 0 : 5);
  return html`<section><h2>Timeline${value?.length > 0 && ` of the last ${count(value.length, "attempt")}`}</h2>
    ${value?.length > 0 && html`<${Timeline} attempts=${value} steps=${batch.steps} />`}
    <${ErrorMessage} error=${value ? null : error} />
  </section>`;
}

const CAUSES = [
  { name: "Cause", cell: ({ cause }) => cause },
  { name: "Items", numeric: true, cell: ({ count: total }) => number(total) },
  { name: "First message", cell: ({ message }) => escapeText(message) },
];

function Failures({ batch: { name, step, failed, failures } }) {
  const examples = { name: "First items", cell: ({ items }) => html`<span class="labels">${items.map((item) => html`<a href=${linkTo("batch", { name, item, state: "failed" })}>${item}</a>`)}</span>` };
  return html`<section><h2>${count(failed, "failed item")}${step && ` in ${step}`}</h2>
    <${Table} label="Failures by cause" columns=${[...CAUSES, examples]} rows=${failures} keyOf=${({ cause }) => cause} />
  </section>`;
}

function Reasons({ reasons, isBlocked, title = "Why items wait" }) {
  if (!reasons.length) return null;
  return html`<section class=${isBlocked ? "blocking" : ""}><h2>${title}</h2>
    <ul>${reasons.map((reason) => html`<li key=${reason}><${RichText} text=${reason} /></li>`)}</ul></section>`;
}

export function Batch({ query }) {
  const { name, item } = query;
  const { value: batch, error, updatedAt, refresh } = usePolling(buildUrl("batch", { name }), POLL_SECONDS);
  const action = useAction(refresh);
  const { access } = useCluster();
  const parent = batch?.pipeline ? { name: batch.pipeline, to: linkTo("batch", { name: batch.pipeline }) } : { name: "Batches", to: linkTo("batches") };
  if (!batch) return html`<${PageHeader} title=${name} parent=${parent} isName /><${Placeholder} error=${error} />`;
  const parts = batch.steps.length ? batch.steps : [batch];
  const mayChange = parts.every((part) => access.mayChange(batch.owner, part.class));
  // Items that only wait for their turn need no attention.
  const isBlocked = batch.stalled || !(batch.running > 0 || batch.items_per_second > 0);
  return html`<${PageHeader} title=${batch.name} parent=${parent} isName><${State} state=${batch.display_state} />
      ${mayChange && html`<${Actions} batch=${batch} action=${action} />`}<//>
    <${ActionResult} action=${action} />
    ${batch.steps.length > 0 && html`<${Graph} steps=${batch.steps} />`}
    <${Properties} properties=${propertiesOf(batch)} />
    ${isBlocked && html`<${Reasons} reasons=${batch.waiting} isBlocked />`}
    <${Reasons} title="Warnings" reasons=${(batch.warnings ?? []).map(({ message }) => message)} isBlocked />
    ${!batch.steps.length && !recording && html`
      ${item && html`<${Item} key=${item} batch=${batch} query=${query} mayChange=${mayChange} onChange=${refresh} />`}
      <${Items} batch=${batch} query=${query} />`}
    ${batch.succeeded + batch.failed + batch.retried + batch.running > 0 && html`<${Attempts} batch=${batch} />`}
    ${parts.map((part) => (part.failed > 0 || part.failures.length > 0) && html`<${Failures} key=${part.id} batch=${part} />`)}
    ${!isBlocked && html`<${Reasons} reasons=${batch.waiting} />`}
    ${!batch.finished && !batch.steps.length && !recording && html`<div class="charts">
      <${LiveChart} name="Items per second" value=${batch.items_per_second} until=${updatedAt} seconds=${POLL_SECONDS} /></div>`}`;
}
