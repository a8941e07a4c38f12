// Displays a state with an icon. The icons differ in shape, so that they do not rely on colour.

import { html } from "../vendor/preact.js";

const STATES = {
  good: "ready passing running alive placed active formed connected fits healthy",
  busy: "launching connecting standby stopping starting pending placing updating joining draining forming suspect unknown submitting retried syncing at-quota",
  bad: "not-connected failed down degraded paused lost gave-up missing silent refused unavailable upstream-failed stalled held missed revoked unreachable failing damaged",
  // All other states, such as `stopped` and `succeeded`, have the kind `rest`.
};

const KINDS = new Map(
  Object.entries(STATES).flatMap(([kind, states]) => states.split(" ").map((state) => [state, kind])),
);

/** The icons by kind: a filled shield, a half-filled shield, a cross and an outlined shield. */
const ICONS = {
  good: html`<path class="full" d="M1 1h8v4q0 3-4 4.5Q1 8 1 5z" />`,
  busy: html`<path d="M1 1h8v4q0 3-4 4.5Q1 8 1 5z" /><path class="full" d="M1 1h4v8.5Q1 8 1 5z" />`,
  bad: html`<path d="M1 1l8 8M9 1L1 9" />`,
  rest: html`<path d="M1 1h8v4q0 3-4 4.5Q1 8 1 5z" />`,
};

export const kindOf = (state) => KINDS.get(state) ?? "rest";

export function StatusIcon({ kind }) {
  return html`<svg class="mark ${kind}" viewBox="0 0 10 10" aria-hidden="true">${ICONS[kind]}</svg>`;
}

export function State({ state }) {
  if (!state) return html`<span class="none">unknown</span>`;
  const kind = kindOf(state);
  return html`<span class="state ${kind}"><${StatusIcon} kind=${kind} />${state}</span>`;
}
