// A line chart of a time series.

import { html, useState } from "../vendor/preact.js";
import { now } from "./recording.js";
import { ago, formatTime, number } from "./format.js";

const WIDTH = 600;
const HEIGHT = 120;

/** Rounds up to 1, 2 or 5 times a power of ten, for the top of the y-axis. */
function roundUp(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value);
}

/** Returns the SVG path of the samples. A missing sample breaks the line, and an isolated sample is drawn as a dot. */
function line(samples, top) {
  const step = WIDTH / Math.max(samples.length - 1, 1);
  const xOf = (index) => WIDTH - (samples.length - 1 - index) * step;
  let isDrawn = false;
  return samples.map((sample, index) => {
    const [command, dot] = isDrawn ? ["L", ""] : ["M", "h0"];
    isDrawn = sample !== null;
    return isDrawn ? `${command}${xOf(index).toFixed(1)} ${(HEIGHT * (1 - sample / top)).toFixed(1)}${dot}` : "";
  }).join("");
}

/** Renders a chart. `top` fixes the maximum of the y-axis, and `until` is the time of the last sample. */
export function Chart({ name, unit = "", samples, seconds, until = now(), top, isBad }) {
  const [pointer, setPointer] = useState(null);
  const present = samples.filter((sample) => sample !== null);
  const max = top ?? roundUp(Math.max(...present, 0));
  const index = pointer === null ? samples.length - 1 : Math.min(Math.round(pointer * (samples.length - 1)), samples.length - 1);
  const value = samples[index];
  const time = until - (samples.length - 1 - index) * seconds * 1000;
  const shown = value === null || value === undefined ? "no sample" : `${number(value)}${unit}`;
  const summary = present.length ? `between ${number(Math.min(...present))} and ${number(Math.max(...present))}${unit}, now ${shown}` : "no samples yet";
  const trackPointer = (event) => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    setPointer(Math.min(1, Math.max(0, (event.clientX - left) / width)));
  };
  return html`<figure class="chart ${isBad && present.at(-1) > 0 ? "bad" : ""}">
    <figcaption><span>${name}</span><strong>${shown}</strong>${pointer !== null && html`<small>${formatTime(time)}</small>`}</figcaption>
    <div class="plot">
      <span class="top">${number(max)}${unit}</span>
      <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" role="img" aria-label="${name}: ${summary}"
        onPointerMove=${trackPointer} onPointerLeave=${() => setPointer(null)}>
        <path class="grid" d="M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}" />
        <path class="line" d=${line(samples, max)} />
        ${pointer !== null && html`<path class="cursor" d="M${(index * WIDTH) / Math.max(samples.length - 1, 1)} 0V${HEIGHT}" />`}
      </svg>
    </div>
    <p class="span"><span>${samples.length > 1 ? ago((samples.length - 1) * seconds * 1000) : "Sampled while the dashboard is open."}</span><span>now</span></p>
  </figure>`;
}
