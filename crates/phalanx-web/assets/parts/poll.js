// Polls an API endpoint while the tab is visible.

import { useEffect, useRef, useState } from "../vendor/preact.js";
import { fetchJson } from "./api.js";
import { recording } from "./recording.js";

/** Polls `url` until `end` is called. `update` receives a function that maps the previous result to the new one. */
function poll(url, seconds, update) {
  let timer = 0;
  let request = new AbortController();
  const stop = () => {
    clearTimeout(timer);
    request.abort();
  };
  const refresh = async () => {
    stop();
    const { signal } = (request = new AbortController());
    try {
      const value = await fetchJson(url, { signal });
      if (!signal.aborted) update(() => ({ value, error: null }));
    } catch (error) {
      // Keep showing the last successful response.
      if (!signal.aborted) update((last) => ({ value: last.value, error }));
    }
    if (!signal.aborted && seconds && !recording) timer = setTimeout(refresh, seconds * 1000);
  };
  const onVisibilityChange = () => (document.hidden ? stop() : refresh());
  document.addEventListener("visibilitychange", onVisibilityChange);
  onVisibilityChange();
  const end = () => {
    document.removeEventListener("visibilitychange", onVisibilityChange);
    stop();
  };
  return { refresh, end };
}

/** Polls `url` and returns `{value, error, refresh}`. Sends no requests if `url` is null. */
export function usePolling(url, seconds = 3) {
  const [result, setResult] = useState({ value: null, error: null });
  const polling = useRef(null);
  useEffect(() => {
    setResult({ value: null, error: null });
    if (!url) return undefined;
    polling.current = poll(url, seconds, setResult);
    return polling.current.end;
  }, [url, seconds]);
  return { ...result, refresh: () => polling.current?.refresh() };
}
