// Serves API responses from a recording that is embedded in the page. A recorded page is offline and read-only.

const element = document.getElementById("record");

/** The embedded recording: its `time`, the API responses by URL (`answers`) and an optional `report`. `null` for a live cluster. */
export const recording = element && JSON.parse(element.textContent);

/** Returns the time of the recording, or the current time for a live cluster. */
export const now = () => recording?.time ?? Date.now();

/** The filters that a recording supports, as predicates by list and query parameter. */
const FILTERS = {
  nodes: { status: ({ state }, value) => state === value, owner: ({ worker, last_seen: seen }, value) => (worker ?? seen)?.owner === value },
  tasks: { status: ({ state }, value) => state === value, node: ({ node }, value) => node === value, class: (row, value) => `${row.class}/`.startsWith(`${value}/`) },
  jobs: { status: ({ status }, value) => status === value },
};

/** The field that identifies a row in each list. */
const KEYS = { nodes: "node", tasks: "task", jobs: "name" };

const isRunning = ({ end }) => end === null || end === undefined;

/** Returns the initial messages of a list's `watch` stream, or `undefined` if the filter needs a live cluster. */
function watchResponse({ list, limit, after, all, ...query }) {
  const rows = recording.answers[list];
  const filters = Object.entries(query);
  if (!rows || filters.some(([name]) => !FILTERS[list][name])) return undefined;
  const matches = (row) => filters.every(([name, value]) => FILTERS[list][name](row, value));
  const found = rows.filter((row) => matches(row) && (list !== "tasks" || all || isRunning(row)));
  const begin = after ? found.findIndex((row) => row[KEYS[list]] === after) + 1 : 0;
  const shown = found.slice(begin, begin + Number(limit));
  const silent = JSON.stringify(recording.answers[`${list}/silent`] ?? []);
  return `event: silent\ndata: ${silent}\n\nevent: rows\ndata: ${JSON.stringify(shown)}\n\nevent: total\ndata: ${found.length}\n\n`;
}

/** Returns the recorded response body for `url`, or `undefined` if there is none. */
export function recordedResponse(url) {
  const [path, query] = url.split("?");
  if (path === "watch") return watchResponse(Object.fromEntries(new URLSearchParams(query)));
  if (path === "events") return recording.answers.events;
  const response = recording.answers[url];
  return response === undefined ? undefined : JSON.stringify(response);
}
