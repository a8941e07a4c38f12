// The jobs that the cluster keeps running.

import { html, useState } from "../vendor/preact.js";
import { change } from "../parts/api.js";
import { Outcome, useDeed } from "../parts/deed.js";
import { Filter } from "../parts/filter.js";
import { Head } from "../parts/head.js";
import { List } from "../parts/list.js";
import { to } from "../parts/place.js";
import { State } from "../parts/state.js";
import { visible } from "../parts/visible.js";
import { number } from "../parts/words.js";

const FIELDS = [{ name: "status", label: "State", options: ["placing", "placed", "updating", "paused", "degraded", "failed", "complete", "stopped"] }];

const COLUMNS = [
  { name: "Job", cell: ({ name }) => html`<a href=${to("job", { name })}>${name}</a>` },
  { name: "State", cell: ({ status }) => html`<${State} word=${status} />` },
  { name: "Running", numeric: true, cell: ({ running, desired }) => (desired === null ? `${number(running)}, one a node` : `${number(running)} of ${number(desired)}`) },
  { name: "Job class", wide: true, cell: ({ class: kind }) => kind },
  { name: "Version", wide: true, numeric: true, cell: ({ version }) => version },
  { name: "Waits for", wide: true, cell: ({ waits }) => waits && visible(waits) },
];

const EMPTY = html`<p>No job is there. Write what is to run into a file, and give it to <code>phalanx job apply FILE</code>, or apply it below.</p>`;

const SAMPLE = `name = "web"
count = 2

[process]
program = "sh"
arguments = ["-c", "echo up; exec sleep 600"]`;

function Apply() {
  const [text, setText] = useState("");
  const deed = useDeed();
  const apply = (event) => {
    event.preventDefault();
    deed.run(() => change("job", {}, { method: "PUT", body: text }), ({ name }) => `${name} is applied.`);
  };
  const read = async (event) => setText(await event.target.files[0].text());
  return html`<details class="apply">
    <summary>Apply a file</summary>
    <form onSubmit=${apply}>
      <label>File <input type="file" accept=".toml" onChange=${read} /></label>
      <label>What it says <textarea rows="10" spellcheck="false" required placeholder=${SAMPLE} value=${text} onInput=${(event) => setText(event.target.value)}></textarea></label>
      <button class="main" disabled=${deed.isBusy}>Apply</button>
    </form>
    <${Outcome} deed=${deed} />
  </details>`;
}

export function Jobs({ query }) {
  return html`<${Head} title="Jobs" />
    <${Filter} page="jobs" query=${query} fields=${FIELDS} />
    <${List} name="jobs" noun="job" page="jobs" query=${{ status: query.status }} place=${query} columns=${COLUMNS} empty=${EMPTY} />
    <${Apply} />`;
}
