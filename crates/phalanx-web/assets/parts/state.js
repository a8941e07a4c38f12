// A state as a word with a mark. The marks differ in form, so that colour is not needed to tell them apart.

import { html } from "../vendor/preact.js";

const WORDS = {
  good: "ready running alive placed active formed connected fits healthy",
  busy: "launching connecting standby stopping starting pending placing updating joining draining forming suspect unknown",
  bad: "not-connected failed down degraded paused lost gave-up missing silent refused unavailable",
  // All else, such as `stopped` and `succeeded`, is at rest.
};

const KINDS = new Map(
  Object.entries(WORDS).flatMap(([kind, words]) => words.split(" ").map((word) => [word, kind])),
);

/** Shields: whole, half, crossed out, and an outline. */
const MARKS = {
  good: html`<path class="full" d="M1 1h8v4q0 3-4 4.5Q1 8 1 5z" />`,
  busy: html`<path d="M1 1h8v4q0 3-4 4.5Q1 8 1 5z" /><path class="full" d="M1 1h4v8.5Q1 8 1 5z" />`,
  bad: html`<path d="M1 1l8 8M9 1L1 9" />`,
  rest: html`<path d="M1 1h8v4q0 3-4 4.5Q1 8 1 5z" />`,
};

export const kindOf = (word) => KINDS.get(word) ?? "rest";

export function Mark({ kind }) {
  return html`<svg class="mark ${kind}" viewBox="0 0 10 10" aria-hidden="true">${MARKS[kind]}</svg>`;
}

export function State({ word }) {
  if (!word) return html`<span class="none">unknown</span>`;
  const kind = kindOf(word);
  return html`<span class="state ${kind}"><${Mark} kind=${kind} />${word}</span>`;
}
