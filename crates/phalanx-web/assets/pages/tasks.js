// The Tasks page: the tasks of all workers.

import { html } from "../vendor/preact.js";
import { useConnection } from "../parts/connection.js";
import { Filter } from "../parts/filter.js";
import { PageHeader } from "../parts/header.js";
import { List } from "../parts/list.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";
import { escapeText } from "../parts/escape.js";
import { ago, attemptName, bytes, commandLine, number, shortTask } from "../parts/format.js";

const FIELDS = [
  { name: "node", label: "Worker", hint: "worker-1" },
  { name: "class", label: "Job class", hint: "process/1" },
  { name: "status", label: "State", options: ["starting", "running", "stopping", "succeeded", "failed", "killed", "lost"] },
  { name: "all", label: "Include ended tasks", isCheck: true },
];

const UNKNOWN = html`<span class="none">–</span>`;

/** Formats a task's CPU usage. 100 % is one core. */
export const cpuOf = (usage) => (typeof usage?.cpu_percent === "number" ? `${number(Math.round(usage.cpu_percent * 10) / 10)} %` : UNKNOWN);

export const memoryOf = (usage) => bytes(usage?.memory_bytes) || UNKNOWN;

export const COLUMNS = [
  { name: "Task", cell: ({ task, name }) => html`<a href=${linkTo("task", { task })} title=${task}>${name ? escapeText(name) : shortTask(task)}</a>` },
  { name: "State", cell: ({ state }) => html`<${State} state=${state} />` },
  { name: "CPU", wide: true, numeric: true, cell: ({ usage }) => cpuOf(usage) },
  { name: "Memory", wide: true, numeric: true, cell: ({ usage }) => memoryOf(usage) },
  { name: "Program", wide: true, cell: (row) => html`<span class="cut" title=${escapeText(commandLine(row.program))}>${escapeText(commandLine(row.program)) || row.class}</span>` },
  { name: "Job", wide: true, cell: ({ instance }) => instance && html`<a href=${linkTo("job", { name: jobOf(instance) })}>${attemptName(instance)}</a>` },
  { name: "Owner", wide: true, cell: ({ owner }) => owner && escapeText(owner) },
  { name: "Exit status", wide: true, cell: ({ end, ended_ms_ago: ms }) => end && html`<span class="cut" title=${escapeText(end)}>${ago(ms)}: ${escapeText(end)}</span>` },
];

/** Returns the job name from an attempt's tag, such as `shop/web` from `shop/web/#0#2`. */
export function jobOf(instance) {
  return instance.replace(/\/[^/]*#\d+$/, "");
}

const EMPTY = html`<p>No matching tasks. Start one with <code>phalanx task run --where SELECTOR -- PROGRAM</code>, or create a
  job with <code>phalanx job apply FILE</code>.</p>`;

export function Tasks({ query }) {
  const { node, class: kind, status, all } = query;
  const empty = useConnection().silent.length ? html`<p>No matching tasks are known. Unreachable nodes may run some.</p>` : EMPTY;
  return html`<${PageHeader} title="Tasks" />
    <${Filter} page="tasks" query=${query} fields=${FIELDS} />
    <${List} name="tasks" noun="task" page="tasks" query=${{ node, class: kind, status, all }} params=${query} columns=${COLUMNS} empty=${empty} />`;
}
