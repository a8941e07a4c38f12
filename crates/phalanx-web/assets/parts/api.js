// The HTTP API client. Request URLs are relative to the page's URL.

import { setUnauthorized } from "./connection.js";
import { recording, recordedResponse } from "./recording.js";
import { token } from "./token.js";

/** A failed API request. `status` is the HTTP status, or 0 if there was no response. */
export class ApiError extends Error {
  constructor(message, status, code = null) {
    super(message);
    this.status = status;
    this.code = code;
  }

  /** Whether repeating the same request cannot succeed. */
  get isFinal() {
    return [400, 401, 403, 404].includes(this.status);
  }
}

/** The default deadline of a request, in seconds. */
export const DEADLINE = 30;

/** Returns `path` with a query string. An array value repeats its key, and empty values are omitted. */
export function buildUrl(path, values = {}) {
  const query = new URLSearchParams();
  for (const [key, value] of Object.entries(values)) {
    for (const item of Array.isArray(value) ? value : [value]) {
      if (item !== undefined && item !== null && item !== "") query.append(key, item);
    }
  }
  const text = query.toString();
  return text ? `${path}?${text}` : path;
}

async function errorFrom(response) {
  const body = await response.text();
  try {
    const { error, code } = JSON.parse(body);
    return new ApiError(error ?? `The server responded with status ${response.status}.`, response.status, code);
  } catch {
    // The response is not from the API, but from a reverse proxy, for example.
    return new ApiError(`The server responded with status ${response.status}.`, response.status);
  }
}

/** Serves a request from the embedded recording instead of the API. */
function openRecording(url, { method = "GET" }) {
  const text = method === "GET" ? recordedResponse(url) : undefined;
  if (text === undefined) throw new ApiError("This data is not included in the recording.", 404);
  return new Response(text);
}

/**
 * Sends a request, and returns the result of `read(response, extend)`. Throws an `ApiError` if the request fails, or if `read` has not
 * finished after `deadline` seconds. `extend(seconds)` restarts the deadline.
 */
export async function request(url, { signal, deadline = DEADLINE, ...options }, read) {
  if (recording) return read(openRecording(url, options), () => {});
  const headers = { ...options.headers };
  if (token()) headers.Authorization = `Bearer ${token()}`;
  const controller = new AbortController();
  const abort = () => controller.abort();
  let timer = 0;
  const extend = (seconds) => {
    clearTimeout(timer);
    timer = setTimeout(() => controller.abort(new ApiError(`No response within ${seconds} s.`, 0)), seconds * 1000);
  };
  signal?.addEventListener("abort", abort);
  extend(deadline);
  try {
    const response = await fetch(`v1/${url}`, { ...options, headers, signal: controller.signal, cache: "no-store" });
    if (response.status === 401) setUnauthorized();
    if (!response.ok) throw await errorFrom(response);
    return await read(response, extend);
  } catch (error) {
    const cause = controller.signal.reason ?? error;
    throw cause instanceof ApiError ? cause : new ApiError("Cannot reach the API.", 0);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
    abort();
  }
}

/** Sends a request that changes the cluster, and returns the parsed response. */
export async function mutate(path, values, { method = "POST", ...options } = {}) {
  try {
    return await request(buildUrl(path, values), { method, ...options }, (response) => (response.status === 204 ? null : response.json()));
  } catch (error) {
    const isUnanswered = error.status === 0 || (error.status >= 500 && error.code === null);
    if (isUnanswered) error.message += " The change may still take effect, so check before you repeat it.";
    throw error;
  }
}
