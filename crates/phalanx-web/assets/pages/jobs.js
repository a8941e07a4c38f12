// The Jobs page: the job list and a form that applies a job file.

import { html, useState } from "../vendor/preact.js";
import { useCluster } from "../parts/cluster.js";
import { mutate } from "../parts/api.js";
import { ActionResult, useAction } from "../parts/action.js";
import { Filter } from "../parts/filter.js";
import { PageHeader } from "../parts/header.js";
import { List } from "../parts/list.js";
import { linkTo } from "../parts/router.js";
import { State } from "../parts/state.js";
import { escapeText } from "../parts/escape.js";
import { number } from "../parts/format.js";

const FIELDS = [{ name: "status", label: "State", options: ["placing", "placed", "updating", "paused", "degraded", "failed", "complete", "stopped"] }];

const COLUMNS = [
  { name: "Job", cell: ({ name }) => html`<a href=${linkTo("job", { name })}>${name}</a>` },
  { name: "State", cell: ({ status }) => html`<${State} state=${status} />` },
  { name: "Running", numeric: true, cell: ({ running, desired }) => (desired === null ? `${number(running)} (per node)` : `${number(running)} of ${number(desired)}`) },
  { name: "Job class", wide: true, cell: ({ class: kind }) => kind },
  { name: "Version", wide: true, numeric: true, cell: ({ version }) => version },
  { name: "Owner", wide: true, cell: ({ owner }) => owner && escapeText(owner) },
  { name: "Reason", wide: true, cell: ({ waits }) => waits && escapeText(waits) },
];

const EMPTY = html`<p>No matching jobs. Create one with <code>phalanx job apply FILE</code>.</p>`;

const SAMPLE = `name = "web"
count = 2

[process]
program = "sh"
arguments = ["-c", "echo up; exec sleep 600"]`;

function Apply() {
  const [text, setText] = useState("");
  const action = useAction();
  const apply = (event) => {
    event.preventDefault();
    action.run(() => mutate("job", {}, { method: "PUT", body: text }), ({ name }) => `Applied ${name}.`);
  };
  const read = async (event) => setText(await event.target.files[0].text());
  return html`<details class="apply">
    <summary>Apply a job file</summary>
    <form onSubmit=${apply}>
      <label>File <input type="file" accept=".toml" onChange=${read} /></label>
      <label>Job spec <textarea rows="10" spellcheck="false" required placeholder=${SAMPLE} value=${text} onInput=${(event) => setText(event.target.value)}></textarea></label>
      <button class="main" disabled=${action.isDisabled}>Apply</button>
    </form>
    <${ActionResult} action=${action} />
  </details>`;
}

export function Jobs({ query }) {
  const { access } = useCluster();
  return html`<${PageHeader} title="Jobs" />
    <${Filter} page="jobs" query=${query} fields=${FIELDS} />
    <${List} name="jobs" noun="job" page="jobs" query=${{ status: query.status }} params=${query} columns=${COLUMNS} empty=${EMPTY} />
    ${access.mayRun() && html`<${Apply} />`}`;
}
