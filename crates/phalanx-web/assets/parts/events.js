// Formats cluster events and renders them as a list.

import { html, useEffect, useState } from "../vendor/preact.js";
import { Placeholder } from "./error.js";
import { linkTo } from "./router.js";
import { follow } from "./stream.js";
import { StatusIcon, kindOf } from "./state.js";
import { escapeText } from "./escape.js";
import { attemptName, formatTime, count, instanceName } from "./format.js";

const attempt = ({ job, name, attempt: number }) => `${instanceName(job, name)} attempt ${number}`;

const task = ({ task, class: kind, instance }) => (instance ? attempt(instance) : `${task} (${kind})`);

const FORMATTERS = {
  joined: ({ node, address }) => `${node} joined${address ? ` from ${address}` : ""}`,
  up: ({ node }) => `${node} is up`,
  suspect: ({ node }) => `${node} is suspected of failure`,
  down: ({ node }) => `${node} is down`,
  left: ({ node }) => `${node} left`,
  removed: ({ node }) => `${node} was removed`,
  expelled: () => "this node was removed from the cluster",
  "partition-occurred": () => "this node cannot reach a majority of the control nodes",
  "partition-healed": () => "this node can reach a majority again",
  "partition-suspected": ({ away }) => `${away.join(", ")} went down together: probable network partition`,
  "partition-ended": () => "the suspected partition ended: its nodes returned or were removed",
  "roster-updated": ({ version }) => `roster updated to version ${version}`,
  worker: ({ node, status }) => `${node} is ${status.replace("-", " ")}`,
  labelled: ({ node }) => `the labels of ${node} changed`,
  redelivered: ({ count: total }) => `dropped ${count(total, "duplicate task event")}`,
  "mass-failure": ({ lost, known }) => `${lost} of ${known} hosted nodes were lost at once`,
  "mass-failure-ended": () => "the mass failure ended: most lost workers returned or were forgotten",
  user: ({ from, name, payload }) => `${from}: ${name} ${payload ?? "(bytes)"}`,
  missed: ({ count: total }) => `missed ${count(total, "event")} that the node no longer retains`,
  gap: () => "some earlier events are not available on this node",
  job: ({ job, attempt: tag, node, what, reason }) => `${attemptName(tag ?? job)} ${what}${node ? ` on ${node}` : ""}${reason ? `: ${reason}` : ""}`,
  "task-started": (event) => `${event.node} started ${task(event)}`,
  "task-stopped": (event) => `${event.node} ran ${task(event)}: ${event.state}, ${event.reason}`,
};

const BAD = ["down", "expelled", "partition-occurred", "partition-suspected", "mass-failure"];

/** Returns an event's severity, using the same kinds as `kindOf` does for states. */
function kindOfEvent({ event, status, state, what }) {
  if (BAD.includes(event)) return "bad";
  return kindOf(status ?? state ?? what ?? (event === "up" ? "ready" : ""));
}

const formatEvent = (event) => escapeText(FORMATTERS[event.event]?.(event) ?? event.event);

/** Returns a unique key for an event. Each node numbers its events independently, so the key includes the node. */
const keyOfEvent = ({ told_by: by, number }) => `${by}/${number}`;

/** Returns the URL of the task, job or node that an event is about. */
function pageOf({ node, task: id, job, attempt: tag }) {
  if (id) return linkTo("task", { task: `${node}/${id}` });
  if (tag && node) return linkTo("attempt", { node, name: attemptName(tag) });
  return job ? linkTo("job", { name: job }) : node && linkTo("node", { name: node });
}

function Event({ event }) {
  const page = pageOf(event);
  return html`<li><time datetime=${event.time}>${formatTime(event.time)}</time><${StatusIcon} kind=${kindOfEvent(event)} />
    ${page ? html`<a href=${page}>${formatEvent(event)}</a>` : html`<span>${formatEvent(event)}</span>`}</li>`;
}

/** Lists the events of the last hour that `matches` accepts, newest first. Follows them if `isLive`, and otherwise reloads when `state` changes. */
export function Events({ title = "Events", matches, state, isLive = false, limit = 20 }) {
  const [events, setEvents] = useState(null);
  const [error, setError] = useState(null);
  useEffect(() => {
    const add = (event, last) => [event, ...last.filter((other) => keyOfEvent(other) !== keyOfEvent(event))].slice(0, limit);
    return follow({
      address: () => `events?since=1h&follow=${isLive}`,
      onOpen: () => setEvents((last) => last ?? []),
      onMessage: (_, event) => matches(event) && setEvents((last) => add(event, last)),
      onError: setError,
      isFinished: () => !isLive,
    });
  }, [state]);
  return html`<section><h2>${title}</h2>
    ${!events && html`<${Placeholder} error=${error} />`}
    ${events?.length === 0 && html`<p class="empty">No events of the last hour were received.</p>`}
    ${events?.length > 0 && html`<ol class="events card">${events.map((event) => html`<${Event} key=${keyOfEvent(event)} event=${event} />`)}</ol>`}
  </section>`;
}
