// The state that all pages share: whether the node responds, the cluster summary, and the user's permissions.

import { createContext, useContext } from "../vendor/preact.js";
import { useConnection } from "./connection.js";
import { usePolling } from "./poll.js";
import { recording } from "./recording.js";

/** The deadline of `status`, in seconds. The node answers it without asking any other, so a timeout means that it is frozen or cut off. */
const PROBE_DEADLINE = 8;

export const ClusterContext = createContext(null);

export const useCluster = () => useContext(ClusterContext);

/** Returns what the user may do. This only hides controls: the node checks every request. */
function accessOf({ value, error }) {
  // A worker or an older node cannot report the permissions, so offer everything there.
  const isUnreported = !recording && error !== null && error.status >= 400 && error.status < 500 && error.status !== 429;
  const { name, user, may, classes, logs } = value ?? { may: isUnreported ? "admin" : "read" };
  const isAdmin = may === "admin";
  const hasClass = (kind) => !classes || !kind || classes.includes(kind.replace(/\/\d+$/, ""));
  const mayRun = (kind) => (isAdmin || may === "run") && hasClass(kind);
  return {
    isKnown: value !== null || isUnreported,
    isAdmin,
    mayRun,
    mayReadLogs: (kind) => logs === true || mayRun(kind),
    /** Returns whether the user may change a batch or a schedule. */
    mayChange: (owner, kind) => isAdmin || (owner === (user ?? name) && mayRun(kind)),
  };
}

/** Polls the shared state, and returns the value for `ClusterContext`. */
export function useClusterPolling() {
  const connection = useConnection();
  const ifSignedIn = (url) => (connection.isUnauthorized ? null : url);
  const status = usePolling(ifSignedIn("status"), 2, { deadline: PROBE_DEADLINE, isQuiet: true });
  const overview = usePolling(ifSignedIn("overview"), 4);
  const identity = usePolling(ifSignedIn("whoami"), 60, { isQuiet: true });
  const isDown = status.error !== null && !recording;
  const lacksQuorum = connection.lacksQuorum || overview.value?.stale === true;
  const isReliable = !isDown && !lacksQuorum && !connection.outdated && !connection.silent.length;
  return { ...connection, status, overview, identity: identity.value, access: accessOf(identity), isDown, lacksQuorum, isReliable };
}
