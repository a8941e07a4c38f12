// The live rows of a list. Changes within a row appear immediately, but rows are added and removed only while the user is not
// reading.

import { useEffect, useRef, useState } from "../vendor/preact.js";
import { buildUrl } from "./api.js";
import { follow } from "./stream.js";

/** The number of rows per page, which a browser can re-render in a few milliseconds. */
export const ROWS_MAX = 100;

/** The field that identifies a row in each list. */
const KEYS = { nodes: "node", tasks: "task", jobs: "name" };

const EMPTY = { shown: [], added: new Map(), removed: new Set(), total: null, isLoaded: false, error: null };

/** Compares row keys as strings, except for a trailing task number, so that #10 sorts after #9. */
function compareKeys(a, b) {
  const [[, left, first], [, right, second]] = [a, b].map((key) => /^(.*?)(?:#(\d+))?$/s.exec(key));
  if (left !== right) return left < right ? -1 : 1;
  return Number(first ?? 0) - Number(second ?? 0);
}

/** Merges received rows into the list. If `isSnapshot` is set, displayed rows that are not among them are marked as removed. */
function merge(list, key, rows, isSnapshot) {
  const received = new Map(rows.map((row) => [row[key], row]));
  if (!list.isLoaded) return { ...list, shown: rows.slice(0, ROWS_MAX), isLoaded: true, error: null };
  const removed = new Set(isSnapshot ? list.shown.map((row) => row[key]) : list.removed);
  const added = new Map(isSnapshot ? [] : list.added);
  const isShown = new Set(list.shown.map((row) => row[key]));
  for (const [name, row] of received) {
    removed.delete(name);
    if (!isShown.has(name)) added.set(name, row);
  }
  return { ...list, shown: list.shown.map((row) => received.get(row[key]) ?? row), added, removed, error: null };
}

function markRemoved(list, key, names) {
  const added = new Map(list.added);
  names.forEach((name) => added.delete(name));
  const isShown = new Set(list.shown.map((row) => row[key]));
  return { ...list, added, removed: new Set([...list.removed, ...names.filter((name) => isShown.has(name))]) };
}

/** Applies the pending additions and removals to the displayed rows. */
function applyPending(list, key) {
  if (!list.added.size && !list.removed.size) return list;
  const left = list.shown.filter((row) => !list.removed.has(row[key]));
  const shown = [...left, ...list.added.values()].sort((a, b) => compareKeys(a[key], b[key]));
  return { ...list, shown: shown.slice(0, ROWS_MAX), added: new Map(), removed: new Set() };
}

/** Returns the live rows of one page of a list. While `isReading()` returns true, rows stay in place until `applyPending` is called. */
export function useRows(name, query, isReading) {
  const key = KEYS[name];
  const [list, setList] = useState(EMPTY);
  const address = buildUrl("watch", { list: name, ...query, limit: ROWS_MAX });
  const isReadingRef = useRef(isReading);
  isReadingRef.current = isReading;
  useEffect(() => {
    setList({ ...EMPTY, address });
    let isSnapshot = true;
    const update = (change) => setList((last) => {
      const next = change(last);
      return isReadingRef.current() ? next : applyPending(next, key);
    });
    const handlers = {
      rows: (rows) => {
        const wasSnapshot = isSnapshot;
        isSnapshot = false;
        update((last) => merge(last, key, rows, wasSnapshot));
      },
      gone: (names) => update((last) => markRemoved(last, key, names)),
      total: (total) => update((last) => ({ ...last, total })),
    };
    return follow({
      address: () => address,
      onOpen: () => (isSnapshot = true),
      onMessage: (event, data) => handlers[event]?.(data),
      onError: (error) => setList((last) => ({ ...last, error })),
    });
  }, [address]);
  // Do not show rows that were loaded for a different URL.
  return { ...(list.address === address ? list : EMPTY), key, applyPending: () => setList((last) => applyPending(last, key)) };
}
