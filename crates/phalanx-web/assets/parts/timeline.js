// A timeline of a batch's attempts, with one row per worker and one lane per concurrent attempt.

import { html } from "../vendor/preact.js";
import { hueOf } from "./graph.js";
import { count, formatTime, number } from "./format.js";

const WIDTH = 1000;
const WORKERS_MAX = 50;

/** Returns `[worker, attempts, lanes]` for each worker. An attempt takes the first lane that is free when it starts. */
function rowsOf(attempts) {
  const workers = new Map();
  for (const attempt of attempts) {
    if (!workers.has(attempt.worker)) workers.set(attempt.worker, { placed: [], ends: [] });
    const { placed, ends } = workers.get(attempt.worker);
    // Start times are rounded to milliseconds.
    const free = ends.findIndex((end) => end <= attempt.start + 1);
    const lane = free < 0 ? ends.length : free;
    ends[lane] = attempt.end;
    placed.push({ ...attempt, lane });
  }
  return [...workers].map(([worker, { placed, ends }]) => [worker, placed, ends.length]).sort(([a], [b]) => a.localeCompare(b));
}

export function Timeline({ attempts, steps }) {
  const spans = attempts.map((attempt) => ({ ...attempt, start: Date.parse(attempt.started), end: Date.parse(attempt.started) + attempt.seconds * 1000 }));
  const first = Math.min(...spans.map(({ start }) => start));
  const last = Math.max(...spans.map(({ end }) => end));
  const scale = WIDTH / Math.max(last - first, 1);
  const rows = rowsOf(spans.sort((a, b) => a.start - b.start));
  const bar = ({ item, step, outcome, cause, seconds, start, end, lane }) => html`<rect class=${cause ? "failed" : `fill ${outcome} ${hueOf(steps, step)}`}
    x=${(start - first) * scale} y=${lane + 0.1} width=${Math.max((end - start) * scale - 1, 1)} height="0.8">
    <title>Item ${item}${step && ` of ${step}`} ${outcome} after ${number(seconds)} s</title></rect>`;
  const running = (placed) => {
    const { length } = placed.filter(({ outcome }) => outcome === "running");
    return length ? `, ${number(length)} running` : "";
  };
  const summary = (placed) => `${count(placed.length, "attempt")}, ${number(placed.filter(({ cause }) => cause).length)} failed${running(placed)}`;
  return html`<div class="timeline card">
    ${rows.slice(0, WORKERS_MAX).map(([worker, placed, lanes]) => html`<span class="name">${worker}<br /><small>${summary(placed)}</small></span>
      <svg viewBox="0 0 ${WIDTH} ${lanes}" preserveAspectRatio="none" role="img" aria-label="${worker}: ${summary(placed)}">${placed.map(bar)}</svg>`)}
    <p class="span"><span>${formatTime(first)}</span><span>${formatTime(last)}</span></p>
  </div>
  ${rows.length > WORKERS_MAX && html`<p class="hint">and ${count(rows.length - WORKERS_MAX, "more worker")}</p>`}`;
}
