// The dashboard's entry point: the page table, the menu and the layout.

import { html, render, useEffect, useErrorBoundary, useRef, useState } from "./vendor/preact.js";
import { Banners, TopBar } from "./parts/banners.js";
import { ClusterContext, useClusterPolling } from "./parts/cluster.js";
import { PageHeader } from "./parts/header.js";
import { linkTo, useRoute } from "./parts/router.js";
import { recording } from "./parts/recording.js";
import { storeToken, takeToken, token } from "./parts/token.js";
import { Attempt } from "./pages/attempt.js";
import { Batch } from "./pages/batch.js";
import { Batches } from "./pages/batches.js";
import { Clients } from "./pages/clients.js";
import { Data } from "./pages/data.js";
import { Discovery } from "./pages/discovery.js";
import { Job } from "./pages/job.js";
import { Jobs } from "./pages/jobs.js";
import { Metrics } from "./pages/metrics.js";
import { Node } from "./pages/node.js";
import { Nodes } from "./pages/nodes.js";
import { Overview } from "./pages/overview.js";
import { Placement } from "./pages/placement.js";
import { Report } from "./pages/report.js";
import { Schedule } from "./pages/schedule.js";
import { Schedules } from "./pages/schedules.js";
import { DataSet } from "./pages/set.js";
import { Task } from "./pages/task.js";
import { Tasks } from "./pages/tasks.js";
import { Topics } from "./pages/topics.js";
import { Usage } from "./pages/usage.js";

/** The pages in menu order. `detail` is the path of the page that shows one item of the list. */
const MENU = [
  { path: "", name: "Overview", page: Overview },
  { path: "nodes", name: "Nodes", page: Nodes, detail: "node" },
  { path: "tasks", name: "Tasks", page: Tasks, detail: "task" },
  { path: "jobs", name: "Jobs", page: Jobs, detail: "job" },
  { path: "batches", name: "Batches", page: Batches, detail: "batch" },
  { path: "schedules", name: "Schedules", page: Schedules, detail: "schedule" },
  { path: "usage", name: "Usage", page: Usage },
  { path: "placement", name: "Placement", page: Placement },
  { path: "metrics", name: "Metrics", page: Metrics },
  { path: "data", name: "Data", page: Data, detail: "set" },
  { path: "topics", name: "Topics", page: Topics },
  { path: "clients", name: "MQTT clients", page: Clients },
  { path: "discovery", name: "Discovery", page: Discovery },
  ...(recording?.report ? [{ path: "report", name: "Report", page: Report }] : []),
];

const DETAIL_PAGES = { node: Node, task: Task, job: Job, batch: Batch, schedule: Schedule, set: DataSet, attempt: Attempt };

const pageOf = (path) => DETAIL_PAGES[path] ?? MENU.find((item) => item.path === path)?.page ?? NotFound;

function NotFound() {
  return html`<${PageHeader} title="Page not found" /><p>Choose a page from the menu, or go to the <a href=${linkTo("")}>overview</a>.</p>`;
}

function Menu({ path }) {
  const [isOpen, setOpen] = useState(false);
  useEffect(() => setOpen(false), [path]);
  return html`<nav class="menu ${isOpen ? "open" : ""}" aria-label="Pages">
    <a class="brand" href=${linkTo("")}><img src="icon.svg" alt="" width="24" height="24" />Phalanx</a>
    <button class="opener" aria-expanded=${isOpen ? "true" : "false"} onClick=${() => setOpen(!isOpen)}>Menu</button>
    <ul>${MENU.map(({ path: target, name, detail }) => html`<li key=${target}>
      <a href=${linkTo(target)} aria-current=${path === target ? "page" : path === detail ? "true" : undefined}>${name}</a>
    </li>`)}</ul>
  </nav>`;
}

function TokenForm() {
  const submit = (event) => {
    event.preventDefault();
    storeToken(new FormData(event.target).get("token").trim());
    location.reload();
  };
  return html`<${PageHeader} title="Sign in" />
    ${token() && html`<p class="problem" role="alert">The token is invalid, has expired, or was revoked.</p>`}
    <p>Open the link that <code>phalanx ui</code> prints, which includes a token, or paste an API token here.</p>
    <form class="filter" onSubmit=${submit}><label class="text">Token <input name="token" type="password" required autocomplete="off" /></label>
      <button class="main">Sign in</button></form>`;
}

/** Renders the current page inside an error boundary, so that the menu survives a rendering error. */
function Page({ route }) {
  const [error, resetError] = useErrorBoundary();
  const Component = pageOf(route.page);
  if (!error) return html`<${Component} query=${route.query} />`;
  return html`<${PageHeader} title="Cannot display this page" /><p class="problem" role="alert">${String(error)}</p><button onClick=${resetError}>Try again</button>`;
}

/** Returns a key that identifies the page. Changing a list's filter keeps the key. */
const pageKey = ({ page, query }) => (DETAIL_PAGES[page] ? [page, query.name, query.task].join("\n") : page);

function App() {
  const route = useRoute();
  const cluster = useClusterPolling();
  const main = useRef(null);
  const isFirst = useRef(true);
  useEffect(() => {
    // Move the focus to the new page's title, for screen reader and keyboard users.
    if (!isFirst.current) main.current.querySelector("h1")?.focus({ preventScroll: true });
    if (!isFirst.current) scrollTo(0, 0);
    isFirst.current = false;
  }, [pageKey(route)]);
  return html`<a class="skip" href="#main" onClick=${(event) => { event.preventDefault(); main.current.focus(); }}>Skip to content</a>
    <${Menu} path=${route.page} />
    <${ClusterContext.Provider} value=${cluster}><div class="content">
      ${!cluster.isUnauthorized && html`<${TopBar} /><${Banners} />`}
      <main id="main" tabindex="-1" ref=${main} class=${cluster.isDown || cluster.lacksQuorum || cluster.outdated ? "outdated" : ""}>
        ${cluster.isUnauthorized ? html`<${TokenForm} />` : html`<${Page} key=${pageKey(route)} route=${route} />`}
      </main>
    </div><//>`;
}

takeToken();
// Opening a link with a token in a tab that already shows the dashboard changes only the fragment.
addEventListener("hashchange", () => takeToken() && location.reload());
render(html`<${App} />`, document.body);
