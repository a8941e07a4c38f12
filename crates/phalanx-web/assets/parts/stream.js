// A client for server-sent events. It uses `fetch` because `EventSource` cannot send the token.

import { ApiError, open } from "./api.js";
import { recording } from "./recording.js";

const BACKOFF_INITIAL = 1_000;
const BACKOFF_MAX = 15_000;

/** Yields `{event, data}` for each message in the response. */
async function* messages(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    const blocks = text.split(/\r?\n\r?\n/);
    text = blocks.pop();
    for (const block of blocks) {
      const message = { event: "message", data: "" };
      for (const line of block.split(/\r?\n/)) {
        const [, field, rest] = /^(event|data): ?(.*)$/.exec(line) ?? [];
        if (field === "event") message.event = rest;
        if (field === "data") message.data += message.data ? `\n${rest}` : rest;
      }
      if (message.data) yield { event: message.event, data: JSON.parse(message.data) };
    }
  }
}

/**
 * Reads a stream while the tab is visible, and reconnects with backoff. Returns a function that closes the stream.
 *
 * A page should open at most one stream: browsers allow six connections per server, shared by all tabs.
 *
 * `address()` returns the URL for each connection. `onOpen()`, `onMessage(event, data)` and `onError(error)` report progress.
 * When the server ends the stream, `isFinished()` returns whether to stop instead of reconnecting.
 */
export function follow({ address, onOpen = () => {}, onMessage, onError = () => {}, isFinished = () => false }) {
  let request = new AbortController();
  let timer = 0;
  let backoff = BACKOFF_INITIAL;
  let isClosed = false;
  const stop = () => {
    clearTimeout(timer);
    request.abort();
  };
  const read = async () => {
    stop();
    const { signal } = (request = new AbortController());
    try {
      const response = await open(address(), { signal, headers: { Accept: "text/event-stream" } });
      onOpen();
      for await (const { event, data } of messages(response)) {
        if (signal.aborted) return;
        // The server sends an `error` event before it aborts the stream.
        if (event === "error") throw new ApiError(data.error, 500, data.code);
        backoff = BACKOFF_INITIAL;
        onMessage(event, data);
      }
      isClosed = isFinished() || recording !== null;
    } catch (error) {
      if (signal.aborted) return;
      onError(error);
      // Retrying does not fix a client error, except for 401.
      isClosed = error.status >= 400 && error.status < 500 && error.status !== 401;
    }
    if (isClosed || signal.aborted) return;
    timer = setTimeout(read, backoff);
    backoff = Math.min(2 * backoff, BACKOFF_MAX);
  };
  const onVisibilityChange = () => (document.hidden || isClosed ? stop() : read());
  document.addEventListener("visibilitychange", onVisibilityChange);
  onVisibilityChange();
  return () => {
    document.removeEventListener("visibilitychange", onVisibilityChange);
    stop();
  };
}
