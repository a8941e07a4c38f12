// This tab's API token. The link carries it in the URL fragment, which browsers do not send to servers.

const KEY = "phalanx-token";
const DEMO = "phalanx-demo";

/** Moves the token from the URL to session storage, to keep it out of the history, bookmarks and screenshots. Returns whether there was one. */
export function takeToken() {
  const found = /^#\/?token=([^&]+)/.exec(location.hash);
  if (!found) return false;
  storeToken(decodeURIComponent(found[1]));
  if (location.hash.endsWith("&demo")) sessionStorage.setItem(DEMO, "true");
  history.replaceState(null, "", "#/");
  return true;
}

export function storeToken(token) {
  sessionStorage.setItem(KEY, token);
}

export function signOut() {
  sessionStorage.removeItem(KEY);
  location.reload();
}

export function token() {
  return sessionStorage.getItem(KEY);
}

/** Returns whether this is a demo cluster, whose overview has buttons that inject faults. */
export const isDemo = () => sessionStorage.getItem(DEMO) === "true";
