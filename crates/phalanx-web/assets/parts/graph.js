// The graph of a pipeline: one card for each step, with its progress, and one arrow for each dependency.

import { html, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { Progress } from "./progress.js";
import { linkTo } from "./router.js";
import { State, kindOf } from "./state.js";
import { count, duration, number } from "./format.js";

/** The sizes in pixels: the narrowest card, the gap between two columns, and the widest lane beside the list. */
const CARD_MIN = 200;
const GAP = 72;
const LANE = 12;

/** Returns the CSS class that colours a step's progress, and its attempts in the timeline. */
export const hueOf = (steps, name) => `hue${Math.max(steps.findIndex(({ step }) => step === name), 0) % 4}`;

const sourcesOf = ({ each, after }) => [...new Set([each, ...after])].filter(Boolean);

/** Returns the steps with their `depth`, the length of the longest path to them. Each follows its sources. */
function sortByDepth(steps) {
  const depths = new Map(steps.map(({ step }) => [step, 0]));
  // No path is longer than the number of steps.
  for (const _ of steps) {
    for (const step of steps) depths.set(step.step, Math.max(0, ...sourcesOf(step).map((source) => (depths.get(source) ?? -1) + 1)));
  }
  return steps.map((step) => ({ ...step, depth: depths.get(step.step), hue: hueOf(steps, step.step) })).sort((a, b) => a.depth - b.depth);
}

/**
 * Gives each step a `position` along the graph, and the first `lane` across it that is free from there up to its last
 * dependant. Its arrows follow that lane, so none passes behind a card.
 */
function place(steps, isWide) {
  const ends = [];
  const positioned = steps.map((step, index) => ({ ...step, position: isWide ? step.depth : index }));
  return positioned.map((step) => {
    const dependants = positioned.filter((other) => sourcesOf(other).includes(step.step));
    const free = ends.findIndex((end) => end <= step.position);
    const lane = free < 0 ? ends.length : free;
    ends[lane] = Math.max(step.position + (isWide ? 1 : 0), ...dependants.map(({ position }) => position));
    return { ...step, lane };
  });
}

/** Returns the SVG path of an arrow between two cards, without its head, and its end. In a list, it runs `inset` pixels beside them. */
function arrow(from, to, inset, isWide) {
  if (!isWide) {
    const [start, end] = [from.top + from.height - 20, to.top + 24];
    return [`M${from.left} ${start}H${from.left - inset}V${end}H${to.left}`, to.left, end];
  }
  const [start, end, middle] = [from.top + from.height / 2, to.top + to.height / 2, to.left - GAP / 2];
  return [`M${from.left + from.width} ${start}H${to.left - GAP}C${middle} ${start} ${middle} ${end} ${to.left - 8} ${end}h8`, to.left, end];
}

function Arrows({ steps, boxes, laneWidth, isWide }) {
  const draw = (target) => (source) => {
    if (!boxes[source.step] || !boxes[target.step]) return null;
    const [path, x, y] = arrow(boxes[source.step], boxes[target.step], (source.lane + 1.5) * laneWidth, isWide);
    const isBad = ["failed", "upstream-failed", "cancelled"].includes(source.state);
    return html`<g class="${target.each === source.step || target.join?.includes(source.step) ? "each" : "after"} ${isBad ? "bad" : ""}"><path d=${path} /><path class="tip" d="M${x} ${y}l-8 -4.5v9z" /></g>`;
  };
  return html`<svg class="arrows" aria-hidden="true">
    ${steps.flatMap((target) => steps.filter(({ step }) => sourcesOf(target).includes(step)).map(draw(target)))}
  </svg>`;
}

/** Renders a step. The steps of a template never run, so they have no progress. */
function Card({ step, isWide, isTemplate }) {
  const { name, state, each, after, failed, running, workers, stalled, eta_seconds: eta } = step;
  const sources = [each && `each result of ${each}`, after.length > 0 && `after ${after.join(", ")}`].filter(Boolean);
  const activity = [
    running > 0 && `${number(running)} running on ${count(Object.keys(workers).length, "worker")}`,
    eta > 0 && !step.open && `${duration(eta * 1000)} left`,
  ].filter(Boolean);
  const shown = state === "running" && stalled && (!running || step.held) ? "stalled" : state;
  const cell = isWide ? { gridColumn: `${step.position + 1}`, gridRow: `${step.lane + 1}` } : {};
  const input = html`<p><small>${sources.join(", ") || count(step.items, "item")}</small></p>`;
  if (isTemplate) return html`<li class="step" data-step=${step.step} style=${cell}><p class="name">${step.step}</p>${input}</li>`;
  return html`<li class="step ${kindOf(shown)} ${step.hue} ${state === "waiting" ? "later" : ""}" data-step=${step.step} style=${cell}>
    <p class="title"><a class="name" href=${linkTo("batch", { name })}>${step.step}</a> <${State} state=${shown} /></p>
    ${input}
    <${Progress} batch=${step} />
    <p><small>${failed > 0 && html`<strong>${number(failed)} failed</strong>${activity.length > 0 && ", "}`}${activity.join(", ")}</small></p>
  </li>`;
}

/** Returns the width of the graph and the box of each card, which are measured again after each change. */
function useBoxes(element) {
  const [layout, setLayout] = useState({ width: 0, boxes: {} });
  const measure = () => {
    const box = (card) => [card.dataset.step, { left: card.offsetLeft, top: card.offsetTop, width: card.offsetWidth, height: card.offsetHeight }];
    const next = { width: element.current.clientWidth, boxes: Object.fromEntries([...element.current.querySelectorAll(".step")].map(box)) };
    setLayout((last) => (JSON.stringify(last) === JSON.stringify(next) ? last : next));
  };
  useLayoutEffect(measure);
  useLayoutEffect(() => {
    addEventListener("resize", measure);
    return () => removeEventListener("resize", measure);
  }, []);
  return layout;
}

/** Draws the steps from left to right if they fit, and otherwise as a list with the arrows beside it. */
export function Graph({ steps, isTemplate }) {
  const element = useRef(null);
  const { width, boxes } = useBoxes(element);
  const sorted = sortByDepth(steps);
  const columns = sorted.at(-1).depth + 1;
  const isWide = columns * (CARD_MIN + GAP) - GAP <= width;
  const placed = place(sorted, isWide);
  const lanes = Math.max(...placed.map(({ lane }) => lane)) + 2;
  const laneWidth = Math.min(LANE, width / 3 / lanes);
  const style = isWide ? { gridTemplateColumns: `repeat(${columns}, minmax(0, 24rem))`, columnGap: `${GAP}px` } : { paddingLeft: `${lanes * laneWidth}px` };
  return html`<div class="graph" ref=${element}>
    <${Arrows} steps=${placed} boxes=${boxes} laneWidth=${laneWidth} isWide=${isWide} />
    <ol aria-label="Steps" style=${style}>${placed.map((step) => html`<${Card} key=${step.step} step=${step} isWide=${isWide} isTemplate=${isTemplate} />`)}</ol>
  </div>`;
}
