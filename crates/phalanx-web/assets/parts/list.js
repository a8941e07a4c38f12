// A paginated table of nodes, tasks or jobs that updates live.

import { html, useRef } from "../vendor/preact.js";
import { Placeholder } from "./error.js";
import { navigate } from "./router.js";
import { ROWS_MAX, useRows } from "./rows.js";
import { Table } from "./table.js";
import { count, number } from "./format.js";

/** The key of the row that precedes each visited page, for the Previous button. */
const cursors = new Map();

/** Returns whether the user is reading `element`: it has the pointer, the focus or a selection, or the page is scrolled down. */
function isReading(element) {
  if (!element) return false;
  const { anchorNode, isCollapsed } = getSelection();
  const isSelected = !isCollapsed && element.contains(anchorNode);
  return isSelected || element.matches(":hover") || element.contains(document.activeElement) || scrollY > 200;
}

function Pagination({ page, query, params, list }) {
  const from = Number(params.from ?? 0);
  const last = list.shown.at(-1)?.[list.key];
  const id = (start) => JSON.stringify([page, query, start]);
  const goToPage = (start, after) => navigate(page, { ...params, from: start || "", after });
  const next = () => {
    cursors.set(id(from + ROWS_MAX), last);
    goToPage(from + ROWS_MAX, last);
  };
  const before = cursors.get(id(from - ROWS_MAX));
  // The total is `null` if counting would require the server to query thousands of workers.
  const hasMore = list.total === null ? list.shown.length === ROWS_MAX : list.total > from + list.shown.length;
  if (!from && !hasMore) return null;
  return html`<nav class="pages" aria-label="Pagination">
    <button disabled=${!from} onClick=${() => goToPage(before ? from - ROWS_MAX : 0, before ?? "")}>Previous</button>
    <span>${number(from + 1)} to ${number(from + list.shown.length)} ${list.total !== null && ` of ${number(list.total)}`}</span>
    <button disabled=${!hasMore} onClick=${next}>Next</button>
  </nav>`;
}

function PendingChanges({ list }) {
  const parts = [list.added.size && `${list.added.size} new`, list.removed.size && `${list.removed.size} removed`].filter(Boolean);
  return html`<div class="pending-changes" role="status">
    ${parts.length > 0 && html`<button onClick=${list.applyPending}>${parts.join(", ")}: refresh list</button>`}
  </div>`;
}

/** Renders the list `name`, filtered by `query`. `page` and `params` are the current route, for the pagination links. */
export function List({ name, noun, query, page, params, columns, empty }) {
  const table = useRef(null);
  const list = useRows(name, { ...query, after: params.after }, () => isReading(table.current));
  if (!list.isLoaded) return html`<${Placeholder} error=${list.error} />`;
  return html`<section class="list" aria-label="${noun}s">
    <div class="list-header"><h2>${list.total === null ? `${noun[0].toUpperCase()}${noun.slice(1)}s` : count(list.total, noun)}</h2><${PendingChanges} list=${list} /></div>
    <${Table}
      label="${noun}s" reference=${table} columns=${columns} rows=${list.shown} removed=${list.removed} empty=${empty}
      keyOf=${(row) => row[list.key]} />
    <${Pagination} page=${page} query=${query} params=${params} list=${list} />
  </section>`;
}
