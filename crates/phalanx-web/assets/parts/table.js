// A table. Each column has a `name` and a `cell` function that renders a row. Narrow windows hide `wide` columns.

import { html } from "../vendor/preact.js";
import { useCluster } from "./cluster.js";

const classesOf = ({ wide, numeric }) => `${wide ? "wide" : ""} ${numeric ? "numeric" : ""}`.trim();

function Row({ row, columns, isRemoved }) {
  const [head, ...rest] = columns;
  return html`<tr class=${isRemoved ? "removed" : ""}>
    <th scope="row">${head.cell(row)}${isRemoved && html` <small>removed</small>`}</th>
    ${rest.map((column) => html`<td key=${column.name} class=${classesOf(column)}>${column.cell(row)}</td>`)}
  </tr>`;
}

/**
 * Renders a table. `keyOf` returns a row's key, `removed` holds the keys of rows to strike out, and `empty` is shown if there
 * are no rows.
 */
export function Table({ label, columns, rows, keyOf, removed, empty, reference }) {
  const { isReliable } = useCluster();
  if (!rows.length) return html`<div class="empty">${isReliable ? empty : "None are known, but this list may be incomplete or out of date."}</div>`;
  return html`<div class="scroll">
    <table ref=${reference}>
      <caption>${label}</caption>
      <thead>
        <tr>${columns.map((column) => html`<th key=${column.name} scope="col" class=${classesOf(column)}>${column.name}</th>`)}</tr>
      </thead>
      <tbody>
        ${rows.map((row) => html`<${Row} key=${keyOf(row)} row=${row} columns=${columns} isRemoved=${removed?.has(keyOf(row))} />`)}
      </tbody>
    </table>
  </div>`;
}
