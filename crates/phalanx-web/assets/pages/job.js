// One job: its instances, how their last attempts ended, and how many there are to be.

import { html } from "../vendor/preact.js";
import { addressOf, change } from "../parts/api.js";
import { Asking } from "../parts/asking.js";
import { Outcome, useDeed } from "../parts/deed.js";
import { Facts, Head } from "../parts/head.js";
import { History } from "../parts/history.js";
import { to } from "../parts/place.js";
import { usePolled } from "../parts/poll.js";
import { Problem } from "../parts/problem.js";
import { State } from "../parts/state.js";
import { Table } from "../parts/table.js";
import { visible } from "../parts/visible.js";
import { commandLine, count, duration, shortTask } from "../parts/words.js";

function Scale({ job, deed }) {
  const scale = (event) => {
    event.preventDefault();
    const { to: wanted } = Object.fromEntries(new FormData(event.currentTarget));
    deed.run(() => change("job/scale", { name: job.name, to: wanted }), () => `${job.name} is to have ${count(Number(wanted), "task")}.`);
  };
  return html`<form class="scale" onSubmit=${scale}>
    <label>Tasks <input name="to" type="number" min="0" max="100000" required defaultValue=${job.count} /></label>
    <button class="main" disabled=${deed.isBusy}>Scale</button>
  </form>`;
}

function Actions({ job, deed }) {
  const { name } = job;
  const turn = (verb, words) => () => deed.run(() => change(`job/${verb}`, { name }), () => `${name} ${words}.`);
  const remove = () => deed.run(() => change("job", { name }, { method: "DELETE" }), () => `${name} is removed; its tasks stop.`);
  return html`<div class="buttons">
    ${typeof job.count === "number" && !job.stopped && html`<${Scale} job=${job} deed=${deed} />`}
    ${["failed", "paused"].includes(job.status) && html`<button disabled=${deed.isBusy} onClick=${turn("start", "is retried")}>Retry</button>`}
    ${job.stopped
      ? html`<button class="main" disabled=${deed.isBusy} onClick=${turn("start", "starts")}>Start</button>`
      : html`<${Asking} label="Stop…" title="Stop ${name}?" verb="Stop it" disabled=${deed.isBusy} act=${turn("stop", "stops")}>
          <p>Its tasks stop, and the job stays: you can start it again.</p>
        <//>`}
    <${Asking} label="Remove…" title="Remove ${name}?" verb="Remove it" isGrave disabled=${deed.isBusy} act=${remove}>
      <p>Its tasks stop, and the cluster forgets the job. To have it again, apply its file.</p>
    <//>
  </div>`;
}

const COLUMNS = [
  { name: "Instance", cell: ({ instance }) => instance },
  { name: "State", cell: ({ state }) => html`<${State} word=${state} />` },
  { name: "Attempt", numeric: true, cell: ({ attempt }) => attempt },
  { name: "Worker", cell: ({ node }) => node && html`<a href=${to("node", { name: node })}>${node}</a>` },
  { name: "Ran for", wide: true, cell: ({ running_ms: ran }) => duration(ran) },
  { name: "Task", wide: true, cell: ({ task }) => task && html`<a href=${to("task", { task })} title=${task}>${shortTask(task)}</a>` },
];

/** How the last attempt of each instance ended. */
function Ends({ instances }) {
  const ends = instances.flatMap(({ instance, ended }) => (ended.length ? [{ instance, ...ended.at(-1) }] : []));
  if (!ends.length) return null;
  return html`<section><h2>Last ends</h2><ul class="ends">
    ${ends.map((end) => html`<li key=${end.instance}>
      <p><strong>${end.instance}</strong> attempt ${end.attempt}${end.node && ` on ${end.node}`} <${State} word=${end.state} /> ${visible(end.reason)}</p>
      ${end.last_lines.length > 0 && html`<pre>${visible(end.last_lines.join("\n"))}</pre>`}
    </li>`)}
  </ul></section>`;
}

function factsOf(job) {
  const { restart, on_lost: lost } = job;
  return [
    ["Waits for", job.waits && html`<strong>${visible(job.waits)}</strong>`],
    ["Tasks", job.count === "per-node" ? "one on each node that matches" : job.count],
    ["Program", job.program.length > 0 && html`<code>${visible(commandLine(job.program))}</code>`],
    ["Job class", job.class],
    ["Where", job.where && html`<a href=${to("nodes", { where: job.where })}>${job.where}</a>`],
    ["Restart", `${restart.when}, after ${duration(restart.pause_initial_seconds * 1000)} to ${duration(restart.pause_max_seconds * 1000)}`],
    ["When a worker is lost", lost.replace_after_seconds !== null && `replaced after ${duration(lost.replace_after_seconds * 1000)}`],
    ["Version", `${job.version}, of its tasks ${job.task_version}`],
  ];
}

export function Job({ query: { name } }) {
  const { value: job, error, again } = usePolled(addressOf("job", { name }), 2);
  const deed = useDeed(again);
  const above = { name: "Jobs", to: to("jobs") };
  if (!job) return html`<${Head} title=${name} above=${above} isName /><${Problem} error=${error} />`;
  const running = job.instances.filter(({ state }) => state === "running").length;
  return html`<${Head} title=${name} above=${above} isName><${State} word=${job.status} /><//>
    <${Actions} job=${job} deed=${deed} />
    <${Outcome} deed=${deed} />
    <${Problem} error=${error?.status ? error : null} />
    <${Facts} facts=${factsOf(job)} />
    <h2>${count(job.instances.length + job.more, "instance")}, ${running} running</h2>
    <${Table} label="Instances" columns=${COLUMNS} rows=${job.instances} keyOf=${({ instance }) => instance}
      empty=${html`<p>None is placed. What it waits for stands above.</p>`} />
    ${job.more > 0 && html`<p class="hint">and ${job.more} more: <code>phalanx task ls</code> lists them</p>`}
    <${Ends} instances=${job.instances} />
    <${History} state=${`${job.version} ${job.status} ${running}`} isOf=${(event) => event.job === name} />`;
}
