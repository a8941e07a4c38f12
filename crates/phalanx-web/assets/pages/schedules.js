// The Schedules page: the list of schedules with their next ticks and recent outcomes.

import { html } from "../vendor/preact.js";
import { PageHeader } from "../parts/header.js";
import { PagedList } from "../parts/paged.js";
import { linkTo } from "../parts/router.js";
import { State, StatusIcon, kindOf } from "../parts/state.js";
import { Tick } from "../parts/tick.js";
import { escapeText } from "../parts/escape.js";
import { formatTime } from "../parts/format.js";

const RUNS_MAX = 5;

/** Shows the state, and each kind of problem that the state does not already name. */
export function ScheduleState({ schedule: { state, problems } }) {
  const states = new Set([state, ...problems.map(({ kind }) => kind)]);
  return html`<span class="labels">${[...states].map((shown) => html`<${State} key=${shown} state=${shown} />`)}</span>`;
}

/** Shows the latest outcome in words, and the earlier ones as icons. */
function Outcomes({ runs: [latest, ...earlier] }) {
  if (!latest) return html`<span class="none">none</span>`;
  const icon = ({ tick, outcome }) => {
    const label = `${outcome} at ${formatTime(tick)}`;
    return html`<span role="img" aria-label=${label} title=${label}><${StatusIcon} kind=${outcome === "succeeded" ? "good" : kindOf(outcome)} /></span>`;
  };
  return html`<span class="outcomes"><${State} state=${latest.outcome} /><span>${earlier.slice(0, RUNS_MAX - 1).map(icon)}</span></span>`;
}

const COLUMNS = [
  { name: "Schedule", cell: ({ name }) => html`<a href=${linkTo("schedule", { name })}>${name}</a>` },
  { name: "State", cell: (schedule) => html`<${ScheduleState} schedule=${schedule} />` },
  { name: "Every", wide: true, cell: ({ every, time_zone: zone }) => html`<code>${escapeText(every)}</code> <small>${escapeText(zone)}</small>` },
  { name: "Next run", cell: ({ state, next: [next], time_zone: zone }) => (state === "active" && next ? html`<${Tick} time=${next} zone=${zone} />` : html`<span class="none">none</span>`) },
  { name: "Recent runs", cell: ({ runs }) => html`<${Outcomes} runs=${runs} />` },
  { name: "Owner", wide: true, cell: ({ owner }) => escapeText(owner) },
];

const EMPTY = html`<p>No schedules. Create one with <code>phalanx schedule apply</code>.</p>`;

export function Schedules({ query }) {
  return html`<${PageHeader} title="Schedules" /><${PagedList} label="Schedules" path="schedules" query=${query} columns=${COLUMNS} empty=${EMPTY} />`;
}
