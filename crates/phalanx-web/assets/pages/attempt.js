// Finds the task of a job's attempt. Jobs and their events name only the attempt and its worker, and the worker knows the task.

import { html, useEffect, useState } from "../vendor/preact.js";
import { buildUrl } from "../parts/api.js";
import { Placeholder } from "../parts/error.js";
import { PageHeader } from "../parts/header.js";
import { usePolling } from "../parts/poll.js";
import { navigate } from "../parts/router.js";
import { attemptName } from "../parts/format.js";

const ROWS = 1000;

/** Looks up the attempt `name`, such as `web#0 attempt 2`, on its worker, and renders `show(task)`. */
export function AttemptTask({ node, name, show }) {
  const [after, setAfter] = useState("");
  const { value, error } = usePolling(buildUrl("tasks", { node, all: true, limit: ROWS, after }), 0);
  const found = value?.tasks.findLast(({ instance }) => instance && attemptName(instance) === name);
  const next = !found && value?.tasks.length === ROWS && value.tasks.at(-1).task;
  useEffect(() => {
    if (next) setAfter(next);
  }, [next]);
  if (found) return show(found.task);
  if (!value || next) return html`<${Placeholder} error=${error} />`;
  return html`<p class="empty">The task of ${name} was not found. ${node} is not connected, or no longer retains it.</p>`;
}

function Redirect({ task }) {
  useEffect(() => navigate("task", { task }, { replace: true }), [task]);
  return null;
}

export function Attempt({ query: { node, name } }) {
  return html`<${PageHeader} title=${name} isName /><${AttemptTask} node=${node} name=${name} show=${(task) => html`<${Redirect} task=${task} />`} />`;
}
