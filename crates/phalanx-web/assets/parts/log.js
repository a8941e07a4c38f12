// A task's live log. The view follows new output only while it is scrolled to the bottom.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { buildUrl } from "./api.js";
import { ErrorMessage } from "./error.js";
import { follow } from "./stream.js";
import { escapeText } from "./escape.js";
import { count } from "./format.js";

/** The maximum number of characters to keep. The oldest output is dropped first. */
const LENGTH_MAX = 400_000;

/** The length at which a new chunk starts. Only the last chunk is re-rendered when output arrives. */
const CHUNK_LENGTH = 8_000;

const EMPTY = { chunks: [], length: 0, next: 0, isTruncated: false, end: "" };

function chunkOf({ stream, text, hex, gap }) {
  if (!gap) return { kind: stream, text: escapeText(text ?? `(bytes ${hex})`) };
  const reason = gap.reason === "disk" ? "the worker could not write to its disk" : "overwritten by newer output";
  return { kind: "gap", text: `\n${count(gap.to - gap.from, "byte")} missing: ${reason}\n` };
}

/** Returns the log with a message appended, dropping the oldest chunks beyond `LENGTH_MAX`. */
function append(log, message) {
  if (message.exit) {
    const { code, signal } = message.exit;
    return { ...log, end: signal ? `The program was terminated by signal ${signal}.` : `The program exited with code ${code}.` };
  }
  const { kind, text } = chunkOf(message);
  const chunks = [...log.chunks];
  const last = chunks.at(-1);
  if (last?.kind === kind && last.text.length < CHUNK_LENGTH) chunks[chunks.length - 1] = { ...last, text: last.text + text };
  else chunks.push({ id: log.next, kind, text });
  let length = log.length + text.length;
  while (length > LENGTH_MAX && chunks.length > 1) length -= chunks.shift().text.length;
  return { ...log, chunks, length, next: log.next + 1, isTruncated: log.isTruncated || length < log.length };
}

/** Returns the byte offset at which the log continues after this message. */
function nextOffset({ offset, text, hex, gap }) {
  if (gap) return gap.to;
  return offset + (text === null ? hex.length / 2 : new TextEncoder().encode(text).length);
}

function useLog(task) {
  const [log, setLog] = useState(EMPTY);
  const [error, setError] = useState(null);
  useEffect(() => {
    let since = 0;
    let hasEnded = false;
    const onMessage = (event, message) => {
      setError(null);
      if (message.exit) hasEnded = true;
      else since = nextOffset(message);
      setLog((last) => append(last, message));
    };
    const address = () => buildUrl("task/log", { task, follow: true, since: since || "" });
    setLog(EMPTY);
    return follow({ address, onMessage, onError: setError, isFinished: () => hasEnded });
  }, [task]);
  return { ...log, error };
}

export function Log({ task }) {
  const log = useLog(task);
  const view = useRef(null);
  const [isAtEnd, setAtEnd] = useState(true);
  const toEnd = () => {
    view.current.scrollTop = view.current.scrollHeight;
  };
  useLayoutEffect(() => {
    if (isAtEnd) toEnd();
  }, [log.chunks, log.end]);
  const scrolled = ({ currentTarget: { scrollTop, scrollHeight, clientHeight } }) =>
    setAtEnd(scrollHeight - scrollTop - clientHeight < 8);
  return html`<section class="log" aria-label="Log">
    <h2>Log</h2>
    <${ErrorMessage} error=${log.error?.status ? log.error : null} />
    ${log.isTruncated && html`<p class="hint">Older output is truncated. Run <code>phalanx task logs ${task}</code> to see everything that the worker has retained.</p>`}
    <pre ref=${view} tabindex="0" role="log" aria-label="Program output" onScroll=${scrolled}>
      ${log.chunks.map((chunk) => html`<span key=${chunk.id} class=${chunk.kind}>${chunk.text}</span>`)}
      ${!log.chunks.length && html`<span class="none">${log.end ? "No output." : "No output yet."}</span>`}
    </pre>
    <p class="under">${log.end || (isAtEnd ? "Following new output." : "Auto-scroll is paused.")}
      ${!isAtEnd && html` <button onClick=${toEnd}>Scroll to bottom</button>`}</p>
  </section>`;
}
