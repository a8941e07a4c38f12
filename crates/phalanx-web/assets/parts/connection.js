// Tracks how far the displayed data can be trusted. Every poll and stream is a source that reports here, and the layout warns.

import { useEffect, useState } from "../vendor/preact.js";

/** How long a refresh may take before the data on display counts as out of date. */
const LATE_MS = 12_000;

const reports = new Map();
const listeners = new Set();
let isUnauthorized = false;
let current = summarize();

function summarize() {
  const all = [...reports.values()];
  return {
    isUnauthorized,
    /** The report of the oldest data that could not be refreshed, with its `reason` and `updatedAt`. */
    outdated: all.filter(({ reason }) => reason).sort((a, b) => a.updatedAt - b.updatedAt)[0] ?? null,
    /** The nodes that are missing from a response. */
    silent: [...new Set(all.flatMap(({ silent = [] }) => silent))].sort(),
    lacksQuorum: all.some(({ lacksQuorum }) => lacksQuorum),
  };
}

function publish() {
  const next = summarize();
  if (JSON.stringify(next) === JSON.stringify(current)) return;
  current = next;
  for (const listener of listeners) listener(current);
}

export function setUnauthorized() {
  isUnauthorized = true;
  publish();
}

/** One poll or stream. A source that has never had data reports no failure, because its page shows the error in place of the data. */
export class Source {
  #timer = 0;
  #updatedAt = null;

  /** Records that a refresh has started. */
  expect() {
    this.pause();
    this.#timer = setTimeout(() => this.fail("The refresh is taking unusually long."), LATE_MS);
  }

  pause() {
    clearTimeout(this.#timer);
  }

  /** Records fresh data. `gaps` may have `silent` and `lacksQuorum`. */
  succeed(gaps) {
    this.pause();
    this.#updatedAt = Date.now();
    reports.set(this, { ...gaps });
    publish();
  }

  fail(reason) {
    this.pause();
    if (this.#updatedAt === null) return;
    reports.set(this, { ...reports.get(this), reason, updatedAt: this.#updatedAt });
    publish();
  }

  close() {
    this.pause();
    reports.delete(this);
    publish();
  }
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
