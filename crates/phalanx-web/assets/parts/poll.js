// Polls an API endpoint while the tab is visible.

import { useEffect, useRef, useState } from "../vendor/preact.js";
import { request } from "./api.js";
import { Source } from "./connection.js";
import { now, recording } from "./recording.js";

/** The longest delay before a failed request is repeated, in seconds. */
const RETRY_DELAY = 3;

/** The queues of expensive requests. Browsers allow six connections per server, so these must not occupy all of them. */
const queues = [Promise.resolve(), Promise.resolve(), Promise.resolve()];

function enqueue(send) {
  const sent = queues.shift().then(send);
  queues.push(sent.catch(() => {}));
  return sent;
}

const NOTHING = { value: null, error: null, updatedAt: null };

const readJson = async (response) => ({ value: await response.json(), lacksQuorum: response.headers.has("phalanx-stale") });

/** Polls `url` until `end` is called. `update` receives a function that maps the previous result to the new one. */
function poll(url, seconds, { deadline, isQueued, isQuiet }, update) {
  const source = isQuiet ? null : new Source();
  let timer = 0;
  let controller = new AbortController();
  const stop = () => {
    clearTimeout(timer);
    source?.pause();
    controller.abort();
  };
  const refresh = async () => {
    stop();
    const { signal } = (controller = new AbortController());
    const send = () => (signal.aborted ? {} : request(url, { signal, deadline }, readJson));
    let delay = seconds;
    source?.expect();
    try {
      const { value, lacksQuorum } = await (isQueued ? enqueue(send) : send());
      if (signal.aborted) return;
      source?.succeed({ silent: value?.silent, lacksQuorum });
      update(() => ({ url, value, error: null, updatedAt: now() }));
    } catch (error) {
      if (signal.aborted) return;
      source?.fail(error.message);
      update((last) => ({ ...(last.url === url ? last : NOTHING), url, error }));
      if (!error.isFinal) delay = Math.min(seconds || RETRY_DELAY, RETRY_DELAY);
    }
    if (delay && !recording) timer = setTimeout(refresh, delay * 1000);
  };
  const onVisibilityChange = () => (document.hidden ? stop() : refresh());
  document.addEventListener("visibilitychange", onVisibilityChange);
  onVisibilityChange();
  const end = () => {
    document.removeEventListener("visibilitychange", onVisibilityChange);
    stop();
    source?.close();
  };
  return { refresh, end };
}

/**
 * Polls `url` and returns `{value, error, updatedAt, refresh}`. `value` is the last successful response. Sends no requests if `url` is
 * null, and stops at the first response if `seconds` is 0.
 *
 * The options are `deadline` in seconds, `isQueued` for an expensive request, and `isQuiet` if the caller reports stale data itself.
 */
export function usePolling(url, seconds = 3, options = {}) {
  const [result, setResult] = useState(NOTHING);
  const polling = useRef(null);
  useEffect(() => {
    polling.current = url ? poll(url, seconds, options, setResult) : null;
    return polling.current?.end;
  }, [url, seconds]);
  return { ...(result.url === url ? result : NOTHING), refresh: () => polling.current?.refresh() };
}
