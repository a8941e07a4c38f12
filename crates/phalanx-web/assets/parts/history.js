// The events of one job or task in the last hour.

import { html, useEffect, useState } from "../vendor/preact.js";
import { Events, keyOfEvent } from "./events.js";
import { follow } from "./stream.js";

const EVENTS_MAX = 20;

/** Lists the events for which `matches` returns true, and reloads them whenever `state` changes. */
export function History({ matches, state }) {
  const [events, setEvents] = useState([]);
  useEffect(() => {
    const onMessage = (_, event) => {
      if (!matches(event)) return;
      setEvents((last) => [event, ...last.filter((other) => keyOfEvent(other) !== keyOfEvent(event))].slice(0, EVENTS_MAX));
    };
    return follow({ address: () => "events?since=1h&follow=false", onMessage, isFinished: () => true });
  }, [state]);
  return html`<section><h2>Events</h2><${Events} events=${events} empty="No events in the last hour." /></section>`;
}
