// The items of a batch: their list, and one item's live output, attempts, downloads and actions.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { ActionResult, useAction } from "./action.js";
import { Output } from "./ansi.js";
import { DEADLINE, buildUrl, mutate, request } from "./api.js";
import { useCluster } from "./cluster.js";
import { ConfirmButton } from "./confirm.js";
import { ErrorMessage } from "./error.js";
import { PagedList } from "./paged.js";
import { usePolling } from "./poll.js";
import { linkTo } from "./router.js";
import { State } from "./state.js";
import { escapeText } from "./escape.js";
import { bytes, commandLine, duration, number } from "./format.js";

const TABS = ["All", "Running", "Waiting", "Failed", "Succeeded"];
const ROWS = 20;
const LIVE_SECONDS = 0.5;

export const runTime = (seconds) => (seconds < 60 ? `${number(seconds)} s` : duration(seconds * 1000));
const nodeLink = (name) => name && html`<a href=${linkTo("node", { name })}>${name}</a>`;

/** Returns a column for a value that every attempt has, although it may not have been measured. */
const measured = (name, key, format, wide = true) =>
  ({ name, wide, numeric: true, cell: (row) => row.worker && (row[key] === null ? html`<span class="none">unknown</span>` : format(row[key])) });

export function Items({ batch: { id, running }, query }) {
  const state = query.state ?? (running > 0 ? "running" : "all");
  const columns = [
    { name: "Item", cell: ({ item }) => html`<a href=${linkTo("batch", { ...query, item })} aria-label="Item ${item}">${item}</a>` },
    { name: "Values", cell: ({ values }) => html`<code class="cut">${escapeText(commandLine(values))}</code>` },
    { name: "State", cell: (row) => html`<${State} state=${row.state} />` },
    { name: "Worker", wide: true, cell: ({ worker, cached }) => (cached ? "cached" : nodeLink(worker)) },
    measured("Attempt", "attempt", number),
    measured("Run time", "seconds", runTime, false),
    measured("CPU time", "cpu_seconds", runTime),
    measured("Peak memory", "peak_memory", bytes),
  ];
  return html`<section><h2>Items</h2>
    <nav class="tabs" aria-label="Items by state">${TABS.map((tab) => html`<a key=${tab} href=${linkTo("batch", { ...query, state: tab.toLowerCase(), after: "" })}
      aria-current=${tab.toLowerCase() === state ? "page" : null}>${tab}</a>`)}</nav>
    <${PagedList} label="Items" path="batch/items" page="batch" query=${{ ...query, state }} filter=${{ name: id, state: state === "all" ? "" : state, limit: ROWS }}
      seconds=${state === "running" ? 2 : 5} columns=${columns} cursorOf=${({ item }) => item} empty="No such items." />
  </section>`;
}

/** Shows the end of a stream, and follows it while the view is scrolled to the bottom. */
function Tail({ label, text }) {
  const box = useRef(null);
  const before = box.current?.querySelector("pre");
  const isAtEnd = !before || before.scrollHeight - before.scrollTop - before.clientHeight < 8;
  useLayoutEffect(() => {
    if (isAtEnd) box.current?.querySelector("pre").scrollTo(0, 1e9);
  }, [text]);
  return text && html`<div ref=${box}><small>${label}</small><${Output} text=${text} /></div>`;
}

function Attempt({ attempt: { attempt, worker, outcome, cached, cause, seconds, settings }, output, log }) {
  return html`<p>${cached ? "From the cache" : html`Attempt ${attempt} on ${nodeLink(worker)}`} <${State} state=${outcome} /> ${[cause, seconds > 0 && runTime(seconds), settings && escapeText(settings.summary)].filter(Boolean).join(", ")}</p>
    <${Tail} label="Standard output" text=${output} /><${Tail} label="Standard error" text=${log} />`;
}

/** Saves a response as a file. A plain link could not send the token. */
async function download(values, name) {
  const blob = await request(buildUrl("batch/output", values), { deadline: 120 * DEADLINE }, (response) => response.blob());
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(blob), download: name });
  link.click();
  URL.revokeObjectURL(link.href);
}

const DOWNLOADS_MAX = 100;

function Downloads({ id, attempt: { item, output_bytes: output, log_bytes: log, files, partial_files: partial = [] }, action }) {
  const streams = [[`${item}.stdout`, output, {}], [`${item}.stderr`, log, { log: true }]].filter(([, size]) => size > 0);
  const all = [...streams, ...[...files, ...partial].map((file) => [file.path, file.bytes, { file: file.path, partial: true }])];
  const save = (name, values) => action.run(() => download({ name: id, item, ...values }, name), () => `Downloaded ${escapeText(name)}.`);
  const [filter, setFilter] = useState("");
  const matches = all.filter(([name]) => name.includes(filter));
  const shown = matches.slice(0, DOWNLOADS_MAX);
  return html`${all.length > DOWNLOADS_MAX && html`<p>
    <input type="search" aria-label="Filter files" placeholder="Filter files" value=${filter} onInput=${(event) => setFilter(event.target.value)} />
    ${" "}Showing ${shown.length} of ${all.length} files. <code>phalanx batch get</code> downloads all of them.</p>`}
  <div class="buttons">${shown.map(([name, size, values]) =>
    html`<button disabled=${action.isDisabled} onClick=${() => save(name, values)}>Download ${escapeText(name)} (${bytes(size)})</button>`)}</div>`;
}

export function Item({ batch: { id, class: kind }, query, mayChange, onChange }) {
  const { item } = query;
  const mayRead = useCluster().access.mayReadLogs(kind);
  const rows = usePolling(buildUrl("batch/items", { name: id, after: item - 1, limit: 1 }), 2);
  const row = rows.value?.[0];
  const isOpen = ["waiting", "running", "unknown"].includes(row?.state);
  const { value: live, error } = usePolling(mayRead && isOpen ? buildUrl("batch/live", { name: id, item }) : null, LIVE_SECONDS);
  const attempts = usePolling(mayRead ? buildUrl("batch/logs", { name: id, item }) : null, 0);
  useEffect(() => void attempts.refresh(), [row?.state, row?.attempt, isOpen || row?.seconds, live?.running]);
  const section = useRef(null);
  useEffect(() => void section.current.scrollIntoView({ block: "nearest" }), []);
  const action = useAction(() => [rows.refresh(), onChange()]);
  const change = (verb, message) => () => action.run(() => mutate(`batch/items/${verb}`, { name: id, item }), () => `${message} item ${item}.`);
  const recorded = attempts.value?.filter(({ attempt }) => attempt > 0) ?? [];
  return html`<section class="item card" ref=${section}>
    <div class="buttons"><h2>Item ${item}</h2>${row && html`<code class="cut">${escapeText(commandLine(row.values))}</code><${State} state=${row.state} />`}
      <a href=${linkTo("batch", { ...query, item: "" })}>Hide</a>
      ${mayChange && isOpen && html`<${ConfirmButton} label="Cancel item…" title="Cancel item ${item}?" confirmLabel="Cancel item" isDanger disabled=${action.isDisabled}
        onConfirm=${change("cancel", "Cancelled")}><p>The item is stopped and counts as failed. The other items continue.</p><//>`}
      ${mayChange && ["failed", "cancelled"].includes(row?.state) && html`<button disabled=${action.isDisabled} onClick=${change("retry", "Retrying")}>Retry item</button>`}
    </div>
    <${ActionResult} action=${action} />
    <${ErrorMessage} error=${rows.error ?? attempts.error ?? error} />
    ${!mayRead && html`<p class="hint">You do not have permission to read this output.</p>`}
    ${recorded.map((attempt) => html`<${Attempt} attempt=${attempt} output=${attempt.output_tail} log=${attempt.log} />`)}
    ${recorded.length > 0 && html`<${Downloads} id=${id} attempt=${recorded.at(-1)} action=${action} />`}
    ${live?.attempt && html`<${Attempt} ...${live} />`}
    ${live && live.running !== false && !live.output && !live.log && html`<p class="hint">
      ${live.attempt ? "No output yet." : "The output is unknown: the scheduler or the worker does not respond, or is too old."}</p>`}
  </section>`;
}
