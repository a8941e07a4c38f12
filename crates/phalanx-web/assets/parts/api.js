// The HTTP API client. Request URLs are relative to the page's URL.

import { setConnectionState } from "./connection.js";
import { recording, recordedResponse } from "./recording.js";
import { token } from "./token.js";

/** A failed API request. `status` is the HTTP status, or 0 if there was no response. */
export class ApiError extends Error {
  constructor(message, status, code = null) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** The statuses that a reverse proxy returns when it cannot reach the API. */
const GATEWAY_ERRORS = [502, 503, 504];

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
    return new ApiError(error, response.status, code);
  } catch {
    return new ApiError(body.slice(0, 500) || response.statusText, response.status);
  }
}

/** Serves a request from the embedded recording instead of the API. */
function openRecording(url, { method = "GET" }) {
  const text = method === "GET" ? recordedResponse(url) : undefined;
  if (text === undefined) throw new ApiError("This data is not included in the recording.", 404);
  return new Response(text);
}

/** Sends a request and returns the response. Throws an `ApiError` if the request fails. */
export async function open(url, options = {}) {
  if (recording) return openRecording(url, options);
  const headers = { ...options.headers };
  if (token()) headers.Authorization = `Bearer ${token()}`;
  let response;
  try {
    response = await fetch(`v1/${url}`, { ...options, headers, cache: "no-store" });
  } catch (error) {
    if (options.signal?.aborted) throw error;
    setConnectionState("offline");
    throw new ApiError("Cannot reach the API.", 0);
  }
  const isOffline = GATEWAY_ERRORS.includes(response.status) && !response.headers.get("content-type")?.includes("json");
  setConnectionState(isOffline ? "offline" : response.status === 401 ? "unauthorized" : "connected");
  if (!response.ok) throw await errorFrom(response);
  return response;
}

export async function fetchJson(url, options) {
  const response = await open(url, options);
  return response.status === 204 ? null : response.json();
}

/** Sends a request that changes the cluster, and returns the parsed response. */
export function mutate(path, values, { method = "POST", body } = {}) {
  return fetchJson(buildUrl(path, values), { method, body });
}
