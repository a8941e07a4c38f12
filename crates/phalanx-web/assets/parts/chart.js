// A line chart of a time series.

import { html, useEffect, useState } from "../vendor/preact.js";
import { formatTime, number } from "./format.js";

const WIDTH = 600;
const HEIGHT = 120;
const LIVE_SAMPLES_MAX = 300;

/** Rounds up to 1, 2 or 5 times a power of ten, for the top of the y-axis. */
function roundUp(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value);
}

/** Returns the `[x, y]` points of each run of consecutive samples. A missing sample ends a run. */
function runsOf(samples, top) {
  const step = WIDTH / Math.max(samples.length - 1, 1);
  const runs = [[]];
  samples.forEach((sample, index) => {
    if (sample === null) runs.push([]);
    else runs.at(-1).push([WIDTH - (samples.length - 1 - index) * step, HEIGHT * (1 - sample / top)].map((value) => value.toFixed(1)));
  });
  return runs.filter((run) => run.length > 0);
}

/** Renders a chart. `top` fixes the maximum of the y-axis, and `until` is the time of the last sample. */
export function Chart({ name, unit = "", samples, seconds, until, top, isBad }) {
  const [pointer, setPointer] = useState(null);
  const present = samples.filter((sample) => sample !== null);
  const max = top ?? roundUp(Math.max(...present, 0));
  const index = pointer === null ? samples.length - 1 : Math.min(Math.round(pointer * (samples.length - 1)), samples.length - 1);
  const value = samples[index];
  const time = until - (samples.length - 1 - index) * seconds * 1000;
  const shown = value === null || value === undefined ? "no sample" : `${number(value)}${unit}`;
  const summary = present.length ? `between ${number(Math.min(...present))} and ${number(Math.max(...present))}${unit}, last ${shown}` : "no samples yet";
  const runs = runsOf(samples, max);
  const trackPointer = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    setPointer(Math.min(1, Math.max(0, (event.clientX - left) / width)));
  };
  return html`<figure class="chart card ${isBad && present.at(-1) > 0 ? "bad" : ""}">
    <figcaption><span>${name}</span><strong>${shown}</strong>${pointer !== null && html`<small>${formatTime(time)}</small>`}</figcaption>
    <div class="plot">
      <span class="top">${number(max)}${unit}</span>
      <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" role="img" aria-label="${name}: ${summary}"
        onPointerMove=${trackPointer} onPointerLeave=${() => setPointer(null)}>
        <path class="grid" d="M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}" />
        <path class="area" d=${runs.map((run) => `M${run[0][0]} ${HEIGHT}L${run.join("L")}V${HEIGHT}Z`).join("")} />
        <path class="line" d=${runs.map((run) => `M${run.join("L")}h0`).join("")} />
        ${pointer !== null && html`<path class="cursor" d="M${(index * WIDTH) / Math.max(samples.length - 1, 1)} 0V${HEIGHT}" />`}
      </svg>
    </div>
    <p class="span"><span>${samples.length > 1 && formatTime(until - (samples.length - 1) * seconds * 1000)}</span><span>${formatTime(until)}</span></p>
  </figure>`;
}

/** Charts a value that is polled every `seconds`, from the time the page was opened. Missed polls and unknown values leave a gap. */
export function LiveChart({ value, until, seconds, ...chart }) {
  const [{ samples }, setHistory] = useState({ samples: [], start: until, next: 0 });
  useEffect(() => setHistory((last) => {
    const index = Math.round((until - last.start) / (seconds * 1000));
    const missed = Math.min(Math.max(index - last.next, 0), LIVE_SAMPLES_MAX);
    // Polls run slightly late, so one missed interval is not a gap.
    const filler = missed === 1 ? [value ?? null] : Array(missed).fill(null);
    return { ...last, samples: [...last.samples, ...filler, value ?? null].slice(-LIVE_SAMPLES_MAX), next: index + 1 };
  }), [until]);
  return html`<${Chart} ...${chart} samples=${samples} seconds=${seconds} until=${until} />`;
}
