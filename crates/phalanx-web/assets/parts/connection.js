// The state of this tab's connection to the API. Every request updates it, and the layout displays it.

import { useEffect, useState } from "../vendor/preact.js";

/** The current state: `connected`, `offline` (no response) or `unauthorized` (a valid token is required). */
let current = { state: "connected", since: Date.now() };
const listeners = new Set();

export function setConnectionState(state) {
  if (current.state === state) return;
  current = { state, since: Date.now() };
  for (const listener of listeners) listener(current);
}

export function useConnection() {
  const [connection, setConnection] = useState(current);
  useEffect(() => {
    setConnection(current);
    listeners.add(setConnection);
    return () => listeners.delete(setConnection);
  }, []);
  return connection;
}
