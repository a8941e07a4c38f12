// The Definition and Versions tabs of the job details page.

import { html, useState } from "../vendor/preact.js";
import { buildUrl, mutate } from "../parts/api.js";
import { useCluster } from "../parts/cluster.js";
import { ConfirmButton } from "../parts/confirm.js";
import { Placeholder } from "../parts/error.js";
import { usePolling } from "../parts/poll.js";
import { escapeText } from "../parts/escape.js";
import { formatTime } from "../parts/format.js";

export function Definition({ job: { name } }) {
  const { value, error } = usePolling(buildUrl("job/file", { name }), 10);
  if (!value) return html`<${Placeholder} error=${error} />`;
  return html`${value.hidden && html`<p class="hint">The task definition is hidden, because you may not run the class ${value.class}.</p>`}
    ${!value.hidden && !value.complete && html`<p class="hint">A job file cannot express all of this job, so applying this one would change it.</p>`}
    <pre class="output">${escapeText(value.file)}</pre>`;
}

/** Returns the lines of `after` and the lines that were removed from `before`, each as `[sign, line]`. */
function diff(before, after) {
  const [old, lines] = [before, after].map((file) => file.split("\n").filter(Boolean));
  const result = [];
  let next = 0;
  const removeUntil = (end) => old.slice(next, end).forEach((line) => result.push(["-", line]));
  let added = [];
  for (const line of lines) {
    // The node writes the keys in a fixed order, so a greedy match suffices.
    const found = old.indexOf(line, next);
    if (found < 0) {
      added.push(["+", line]);
      continue;
    }
    removeUntil(found);
    result.push(...added, [" ", line]);
    [next, added] = [found + 1, []];
  }
  removeUntil(old.length);
  return [...result, ...added];
}

function Diff({ before, after }) {
  const classes = { "+": "ansi-green", "-": "ansi-red" };
  return html`<pre class="output">${diff(before, after).map(([sign, line]) => html`<span class=${classes[sign]}>${line.startsWith("[") && "\n"}${sign} ${escapeText(line)}${"\n"}</span>`)}</pre>`;
}

function Version({ job, entry, previous, current, action }) {
  const { version, applied, change, file } = entry;
  const { access } = useCluster();
  const [isOpen, setOpen] = useState(entry === current);
  const rollBack = () => action.run(() => mutate("job/rollback", { name: job.name, to: version }), (done) => `Restored version ${version} as version ${done.version}.`);
  return html`<li class="card">
    <details open=${isOpen} onToggle=${(event) => setOpen(event.target.open)}>
      <summary><strong>Version ${version}</strong> ${entry === current && html`<span class="state good">current</span>`} <small>${[change, applied && formatTime(applied)].filter(Boolean).join(", ")}</small></summary>
      ${isOpen && html`<${Diff} before=${(previous ?? entry).file} after=${file} />`}
    </details>
    ${file !== current.file && access.mayRun(job.class) && html`<${ConfirmButton} label="Roll back…" title="Roll ${job.name} back to version ${version}?" confirmLabel="Roll back"
      disabled=${action.isDisabled} onConfirm=${rollBack}>
      <p>This applies the following change as a new version.</p><${Diff} before=${current.file} after=${file} />
    <//>`}
  </li>`;
}

export function Versions({ job, action }) {
  const { value: entries, error } = usePolling(buildUrl("job/history", { name: job.name }));
  if (!entries) return html`<${Placeholder} error=${error} />`;
  return html`<ol class="versions">${entries.map((entry, index) => html`<${Version} key=${entry.version}
    job=${job} entry=${entry} previous=${entries[index + 1]} current=${entries[0]} action=${action} />`)}</ol>`;
}
