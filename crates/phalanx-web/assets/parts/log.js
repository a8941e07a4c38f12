// A task's live log. The view follows new output only while it is scrolled to the bottom.

import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../vendor/preact.js";
import { PLAIN, parseAnsi, renderSpans } from "./ansi.js";
import { useCluster } from "./cluster.js";
import { buildUrl } from "./api.js";
import { ErrorMessage } from "./error.js";
import { follow } from "./stream.js";
import { count } from "./format.js";

/** The maximum number of characters to keep. The oldest output is dropped first. */
const LENGTH_MAX = 400_000;

/** The length at which a new chunk starts. Only the last chunk is re-rendered when output arrives. */
const CHUNK_LENGTH = 8_000;

/** The job classes whose tasks write a log. */
const LOGGING_CLASSES = ["process", "docker"];

/** `parsers` holds the ANSI state of each stream, because a colour or an escape sequence can span messages. */
const EMPTY = { chunks: [], parsers: {}, length: 0, next: 0, isTruncated: false, end: "" };

function textOf({ stream, text, hex, gap }) {
  if (!gap) return { kind: stream, text: text ?? `(bytes ${hex})` };
  const reason = gap.reason === "disk" ? "the worker could not write to its disk" : "overwritten by newer output";
  return { kind: "gap", text: `\n${count(gap.to - gap.from, "byte")} missing: ${reason}\n` };
}

/** Returns the log with a message appended, dropping the oldest chunks beyond `LENGTH_MAX`. */
function append(log, message) {
  if (message.exit) {
    const { code, signal } = message.exit;
    return { ...log, end: signal ? `The program was terminated by signal ${signal}.` : `The program exited with code ${code}.` };
  }
  const { kind, text } = textOf(message);
  const { spans, parser } = parseAnsi(text, log.parsers[kind] ?? PLAIN);
  const chunks = [...log.chunks];
  const last = chunks.at(-1);
  if (last?.kind === kind && last.length < CHUNK_LENGTH) chunks[chunks.length - 1] = { ...last, spans: [...last.spans, ...spans], length: last.length + text.length };
  else chunks.push({ id: log.next, kind, spans, length: text.length });
  let length = log.length + text.length;
  while (length > LENGTH_MAX && chunks.length > 1) length -= chunks.shift().length;
  const isTruncated = log.isTruncated || length < log.length + text.length;
  return { ...log, chunks, parsers: { ...log.parsers, [kind]: parser }, length, next: log.next + 1, isTruncated };
}

/** Returns the byte offset at which the log continues after this message. */
function nextOffset({ offset, text, hex, gap }) {
  if (gap) return gap.to;
  return offset + (text === null ? hex.length / 2 : new TextEncoder().encode(text).length);
}

function useLog(task) {
  const [log, setLog] = useState(EMPTY);
  const [{ isOpen, error }, setStream] = useState({});
  useEffect(() => {
    let since = 0;
    let hasEnded = false;
    const onMessage = (event, message) => {
      if (message.exit) hasEnded = true;
      else since = nextOffset(message);
      setLog((last) => append(last, message));
    };
    const address = () => buildUrl("task/log", { task, follow: true, since: since || "" });
    return follow({ address, onOpen: () => setStream({ isOpen: true }), onMessage, onError: (failure) => setStream({ error: failure }), isFinished: () => hasEnded });
  }, [task]);
  return { ...log, isOpen, error };
}

const Chunk = ({ chunk }) => useMemo(() => html`<span class=${chunk.kind}>${renderSpans(chunk.spans)}</span>`, [chunk]);

/** Shows the log of a task of the job class `kind`, or the reason why there is none to show. */
export function Log({ task, kind }) {
  const { access } = useCluster();
  if (!LOGGING_CLASSES.includes(kind.split("/")[0])) return html`<p class="empty">Tasks of this class do not write a log.</p>`;
  if (!access.mayReadLogs(kind)) return access.isKnown && html`<p class="empty">You do not have permission to read this log.</p>`;
  return html`<${LogView} key=${task} task=${task} />`;
}

function LogView({ task }) {
  const { isDown } = useCluster();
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
  const isFollowing = log.isOpen && !isDown;
  return html`<section class="log" aria-label="Log">
    <h2>Log</h2>
    <${ErrorMessage} error=${log.error} />
    ${log.isTruncated && html`<p class="hint">Older output is truncated. Run <code>phalanx task logs ${task}</code> to see everything that the worker has retained.</p>`}
    <pre ref=${view} tabindex="0" role="log" aria-label="Program output" onScroll=${scrolled}>
      ${log.chunks.map((chunk) => html`<${Chunk} key=${chunk.id} chunk=${chunk} />`)}
      ${!log.chunks.length && (log.end || isFollowing) && html`<span class="none">${log.end ? "No output." : "No output yet."}</span>`}
    </pre>
    <p class="under">${log.end || (!isFollowing ? "Not connected to the log." : isAtEnd ? "Following new output." : "Auto-scroll is paused.")}
      ${!isAtEnd && html` <button onClick=${toEnd}>Scroll to bottom</button>`}</p>
  </section>`;
}
