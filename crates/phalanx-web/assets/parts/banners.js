// The bar above every page, and the warnings about data that is out of date or incomplete.

import { html, useEffect, useState } from "../vendor/preact.js";
import { useCluster } from "./cluster.js";
import { now, recording } from "./recording.js";
import { linkTo } from "./router.js";
import { StatusIcon } from "./state.js";
import { RichText } from "./text.js";
import { signOut, token } from "./token.js";
import { escapeText } from "./escape.js";
import { count, duration, formatTime } from "./format.js";

const NAMES_MAX = 5;

/** How old the node's last response may be while the bar says "Live". */
const LIVE_MS = 8_000;

/** Returns the milliseconds since `time`, and re-renders every second. */
function useAge(time) {
  const [, setTick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => setTick((tick) => tick + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  return now() - time;
}

// `aria-live` keeps screen readers from repeating the surrounding alert every second.
const Age = ({ time }) => html`<span aria-live="off">${duration(useAge(time))}</span>`;

const nameList = (names) => escapeText(names.slice(0, NAMES_MAX).join(", ")) + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "");

/** Returns the time of the oldest data on the page that could not be refreshed, or else of the node's last response. */
const oldestUpdate = ({ status, outdated }) => Math.min(status.updatedAt ?? Infinity, outdated?.updatedAt ?? Infinity);

/** Returns `[text, link]` for each kind of trouble that the cluster summary shows. */
export function troublesOf({ status, overview }) {
  const controls = (liveness) => (status.value?.members ?? []).filter((member) => member.liveness === liveness).map(({ node }) => node);
  const [down, suspect] = [controls("down"), controls("suspect")];
  const missing = overview.value?.nodes["not-connected"];
  const jobs = ["failed", "degraded", "paused"].map((state) => [state, overview.value?.jobs[state]]);
  return [
    down.length > 0 && [`${nameList(down)} down`, linkTo("discovery")],
    suspect.length > 0 && [`${nameList(suspect)} not responding`, linkTo("discovery")],
    missing > 0 && [`${count(missing, "node")} not connected`, linkTo("nodes", { status: "not-connected" })],
    ...jobs.map(([state, total]) => total > 0 && [`${count(total, "job")} ${state}`, linkTo("jobs", { status: state })]),
  ].filter(Boolean);
}

function Freshness({ cluster }) {
  const time = oldestUpdate(cluster);
  const age = useAge(time);
  if (time === Infinity) return html`<span class="freshness">Not connected</span>`;
  const isCurrent = !cluster.isDown && !cluster.outdated && age < LIVE_MS;
  const text = !isCurrent ? `Updated ${duration(age, 1)} ago` : cluster.lacksQuorum ? "No quorum" : cluster.isReliable ? "Live" : "Incomplete";
  return html`<span class="freshness ${text === "Live" ? "live" : ""}">${text}</span>`;
}

function Identity({ identity: { name, may, classes, until } }) {
  const details = [classes && `Job classes: ${classes.join(", ")}`, until && `Valid until ${formatTime(until)}`].filter(Boolean).join(". ");
  return html`<span class="identity" title=${details}>${escapeText(name)} <small>${may}</small></span>`;
}

export function TopBar() {
  const cluster = useCluster();
  const { value: status } = cluster.status;
  return html`<header class="bar">
    ${status && html`<span><strong>${status.cluster}</strong> <small>via ${status.node}</small></span>`}
    ${!recording && html`<${Freshness} cluster=${cluster} />`}
    <ul>${troublesOf(cluster).map(([text, link]) => html`<li key=${text}><a class="state bad" href=${link}><${StatusIcon} kind="bad" />${text}</a></li>`)}</ul>
    ${cluster.identity && html`<${Identity} identity=${cluster.identity} />`}
    ${!recording && token() && html`<button onClick=${signOut}>Sign out</button>`}
  </header>`;
}

function DownBanner({ cluster }) {
  const { value, error } = cluster.status;
  const time = oldestUpdate(cluster);
  return html`<p class="banner" role="alert"><strong>${value?.node ?? "The node"} is not responding.</strong>
    ${" "}The state of the cluster is unknown${time !== Infinity && html`, and the data on this page is at least <${Age} time=${time} /> old`}.
    <small><${RichText} text=${error.message} /> The page keeps retrying.${error.status === 0 && html` If <code>phalanx ui</code> has exited, restart it.`}</small></p>`;
}

function QuorumBanner({ node }) {
  const [since] = useState(now);
  return html`<p class="banner" role="alert"><strong>${node ?? "The node"} has no quorum.</strong> Changes are refused. Jobs, batches, schedules and data sets
    ${" "}may be out of date${!recording && html` by <${Age} time=${since} /> or more`}.
    <small>Run <code>phalanx state</code> to see the unreachable voters.</small></p>`;
}

export function Banners() {
  const cluster = useCluster();
  const { isDown, lacksQuorum, outdated, silent, status } = cluster;
  return html`<div class="banners">
    ${recording && html`<p class="banner note" role="note"><strong>This is a recording of the cluster at ${formatTime(recording.time)}.</strong> It is read-only
      ${" "}and does not contact any node.${recording.report && html` <a href=${linkTo("report")}>View the report</a>`}</p>`}
    ${isDown && html`<${DownBanner} cluster=${cluster} />`}
    ${!isDown && lacksQuorum && html`<${QuorumBanner} node=${status.value?.node} />`}
    ${!isDown && outdated && html`<p class="banner partial" role="alert"><strong>Some data on this page is <${Age} time=${outdated.updatedAt} /> old.</strong>
      ${" "}<${RichText} text=${outdated.reason} /></p>`}
    ${!isDown && silent.length > 0 && html`<p class="banner partial" role="alert"><strong>No response from ${nameList(silent)}.</strong> Lists and counts may be incomplete.</p>`}
  </div>`;
}
