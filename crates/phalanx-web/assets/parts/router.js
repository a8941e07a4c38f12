// Hash-based routing: `#/nodes?where=gpu` is the page `nodes` with a query. Names go in the query because they can contain `/`.

import { useEffect, useState } from "../vendor/preact.js";
import { buildUrl } from "./api.js";

function currentRoute() {
  const [page, query] = location.hash.replace(/^#\/?/, "").split("?");
  return { page, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Returns the URL of a page. */
export const linkTo = (page, query) => `#/${buildUrl(page, query)}`;

/** Navigates to a page. With `replace`, replaces the current history entry instead of adding one. */
export function navigate(page, query, { replace = false } = {}) {
  if (replace) {
    history.replaceState(null, "", linkTo(page, query));
    dispatchEvent(new HashChangeEvent("hashchange"));
  } else {
    location.hash = linkTo(page, query);
  }
}

export function useRoute() {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    const update = () => setRoute(currentRoute());
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return route;
}
