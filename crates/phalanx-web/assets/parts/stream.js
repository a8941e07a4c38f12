// A client for server-sent events. It uses `fetch` because `EventSource` cannot send the token.

import { ApiError, request } from "./api.js";
import { Source } from "./connection.js";
import { recording } from "./recording.js";

const BACKOFF_INITIAL = 1_000;
const BACKOFF_MAX = 8_000;

/** How long a stream may be idle, in seconds. The server sends a keep-alive every five seconds. */
const IDLE_DEADLINE = 20;

/** Yields `{event, data}` for each message in the response. Calls `onBytes` whenever anything arrives. */
async function* messages(response, onBytes) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    onBytes();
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
  const source = new Source();
  let controller = new AbortController();
  let timer = 0;
  let backoff = BACKOFF_INITIAL;
  let isClosed = false;
  const stop = () => {
    clearTimeout(timer);
    source.pause();
    controller.abort();
  };
  const consume = async (signal, response, extend) => {
    const gaps = {};
    const onBytes = () => {
      extend(IDLE_DEADLINE);
      if (!signal.aborted) source.succeed(gaps);
    };
    onBytes();
    onOpen();
    for await (const { event, data } of messages(response, onBytes)) {
      if (signal.aborted) return;
      // The server sends an `error` event before it aborts the stream.
      if (event === "error") throw new ApiError(data.error, 500, data.code);
      backoff = BACKOFF_INITIAL;
      if (event === "silent") source.succeed(Object.assign(gaps, { silent: data.silent ?? data }));
      else if (event === "stale") source.succeed(Object.assign(gaps, { lacksQuorum: data }));
      else onMessage(event, data);
    }
  };
  const read = async () => {
    stop();
    const { signal } = (controller = new AbortController());
    source.expect();
    try {
      await request(address(), { signal, headers: { Accept: "text/event-stream" } }, (response, extend) => consume(signal, response, extend));
      if (signal.aborted) return;
      isClosed = isFinished() || recording !== null;
    } catch (error) {
      if (signal.aborted) return;
      source.fail(error.message);
      onError(error);
      isClosed = error.isFinal;
    }
    if (isClosed) return;
    timer = setTimeout(read, backoff);
    backoff = Math.min(2 * backoff, BACKOFF_MAX);
  };
  const onVisibilityChange = () => (document.hidden || isClosed ? stop() : read());
  document.addEventListener("visibilitychange", onVisibilityChange);
  onVisibilityChange();
  return () => {
    document.removeEventListener("visibilitychange", onVisibilityChange);
    stop();
    source.close();
  };
}
