// Runs a user action that changes the cluster, and displays its result.

import { html, useState } from "../vendor/preact.js";
import { useCluster } from "./cluster.js";
import { ErrorMessage } from "./error.js";

const IDLE = { isBusy: false, message: "", error: null };

/**
 * Returns an action's state and `run(request, describe)`, which sends the request and turns its response into a message with
 * `describe`. `onDone` is called after every run, even a failed one.
 */
export function useAction(onDone = () => {}) {
  const [action, setAction] = useState(IDLE);
  const { isDown } = useCluster();
  const run = async (request, describe) => {
    setAction({ ...IDLE, isBusy: true });
    try {
      const response = await request();
      setAction({ ...IDLE, message: describe(response) });
    } catch (error) {
      setAction({ ...IDLE, error });
    }
    onDone();
  };
  // A frozen node would apply the change at an unknown later time.
  return { ...action, isDisabled: action.isBusy || isDown, run };
}

export function ActionResult({ action }) {
  return html`<div class="outcome">
    <p role="status">${action.isBusy ? "Working…" : action.message}</p>
    <${ErrorMessage} error=${action.error} />
  </div>`;
}
