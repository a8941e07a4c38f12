// The Metrics page: charts of the last hour for the cluster or for one node.

import { html } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { Chart } from "../parts/chart.js";
import { Filter } from "../parts/filter.js";
import { PageHeader } from "../parts/header.js";
import { usePolling } from "../parts/poll.js";
import { Placeholder } from "../parts/error.js";

const FIELDS = [{ name: "node", label: "Node", hint: "control-1" }];

const CHARTS = [
  { series: "items", name: "Items per second" },
  { series: "failed_items", name: "Failed items per second", isBad: true },
  { series: "calls", name: "Requests to workers per second" },
  { series: "failures", name: "Failed requests per second", isBad: true },
  { series: "tasks", name: "Tasks" },
  { series: "workers", name: "Nodes" },
  { series: "cpu_percent", name: "CPU", unit: " %", top: 100 },
  { series: "memory_percent", name: "Memory", unit: " %", top: 100 },
];

export function Metrics({ query: { node } }) {
  const { value: metrics, error, updatedAt } = usePolling(buildUrl("metrics", { node }), 10);
  const charts = CHARTS.filter(({ series }) => metrics?.series[series]);
  return html`<${PageHeader} title="Metrics"><p class="hint">Last hour${node ? ` on ${node}` : ""}. For a longer history, use Prometheus to scrape <code>/metrics</code>.</p><//>
    <${Filter} page="metrics" query=${{ node }} fields=${FIELDS} submitLabel="Show" />
    ${!metrics && html`<${Placeholder} error=${error} />`}
    <section class="charts" aria-label="Charts">
      ${charts.map(({ series, ...chart }) => html`<${Chart} key=${series} ...${chart} samples=${metrics.series[series]} seconds=${metrics.every_seconds} until=${updatedAt} />`)}
    </section>`;
}
