// A table that polls a list which is sorted and paginated by name.

import { html } from "../vendor/preact.js";
import { buildUrl } from "./api.js";
import { Placeholder } from "./error.js";
import { usePolling } from "./poll.js";
import { linkTo } from "./router.js";
import { Table } from "./table.js";

/** The API's default page size. */
const ROWS = 100;

/**
 * Renders the list at the API's `path`, filtered by `filter`. `page` and `query` are the current route, for the pagination links.
 * `rowsOf` extracts the rows from a response, and `cursorOf` returns the name by which a row is sorted.
 */
export function PagedList({ path, filter, page = path, query, seconds, rowsOf = (rows) => rows, cursorOf = ({ name }) => name, keyOf = cursorOf, ...table }) {
  const { value, error } = usePolling(buildUrl(path, { ...filter, after: query.after }), seconds);
  if (!value) return html`<${Placeholder} error=${error} />`;
  const rows = rowsOf(value);
  const isFull = rows.length >= (filter?.limit ?? ROWS);
  return html`<${Table} ...${table} rows=${rows} keyOf=${keyOf} />
    ${(query.after || isFull) && html`<nav class="pages" aria-label="Pagination">
      ${query.after && html`<a href=${linkTo(page, { ...query, after: "" })}>First page</a>`}
      ${isFull && html`<a href=${linkTo(page, { ...query, after: cursorOf(rows.at(-1)) })}>Next page</a>`}
    </nav>`}`;
}
