// Renders the ANSI colours and text styles of program output. Other escape sequences remain visible, escaped text.
//
// Every colour maps to one of the theme's, and backgrounds and concealment are ignored, so that output cannot hide text.

import { html } from "../vendor/preact.js";
import { escapeText } from "./escape.js";

/** The initial parser state: the current `style`, and the `rest` of a sequence that the last text ended in. */
export const PLAIN = { style: {}, rest: "" };

/** Matches a style sequence, or the "erase line" that `grep` and compilers send with it. */
const SEQUENCE = /\x1b\[([\d;:]{0,64})([mK])/g;
const UNFINISHED = /\x1b(\[[\d;:]{0,64})?$/;

const COLOURS = ["grey", "red", "green", "yellow", "blue", "magenta", "cyan", ""];

const STYLES = {
  1: { weight: "bold" }, 2: { weight: "dim" }, 22: { weight: "" },
  3: { slant: "italic" }, 23: { slant: "" },
  4: { line: "underline" }, 24: { line: "" },
  39: { colour: "" },
};

/** Returns the basic colour whose hue is closest to an RGB colour. */
function nearest(channels) {
  const [low, high] = [Math.min(...channels), Math.max(...channels)];
  if (high - low <= high / 5) return "";
  return COLOURS[channels.reduce((bits, value, index) => bits | (value > (low + high) / 2 ? 1 << index : 0), 0)];
}

/** Removes the arguments of a 256-colour or RGB code from `codes`, and returns the colour. */
function takeColour(codes) {
  if (codes.shift() === 2) return nearest(codes.splice(0, 3));
  const index = codes.shift();
  if (index < 16) return COLOURS[index % 8];
  return index < 232 ? nearest([36, 6, 1].map((unit) => Math.floor((index - 16) / unit) % 6)) : "grey";
}

function applyCodes(initial, parameters) {
  // In the form with colons, `4:3` is a kind of underline, and an RGB colour has an empty colour space.
  const codes = parameters.replace(/\b4:(\d)/g, (_, kind) => (kind === "0" ? "24" : "4")).replaceAll("::", ":").split(/[;:]/).map(Number);
  let style = initial;
  while (codes.length) {
    const code = codes.shift();
    if (code === 0) style = {};
    else if (code === 38) style = { ...style, colour: takeColour(codes) };
    else if (code === 48 || code === 58) takeColour(codes);
    else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) style = { ...style, colour: COLOURS[code % 10] };
    else style = { ...style, ...STYLES[code] };
  }
  return style;
}

/** Splits text into `spans` of `[classes, text]`, and returns them with the `parser` state for the text that follows. */
export function parseAnsi(input, parser) {
  const joined = parser.rest + input;
  const rest = UNFINISHED.exec(joined)?.[0] ?? "";
  const pieces = joined.slice(0, joined.length - rest.length).split(SEQUENCE);
  const spans = [];
  let { style } = parser;
  for (let index = 0; index < pieces.length; index += 3) {
    const [text, parameters, command] = pieces.slice(index, index + 3);
    if (text) spans.push([Object.values(style).filter(Boolean).map((name) => `ansi-${name}`).join(" "), escapeText(text)]);
    if (command === "m") style = applyCodes(style, parameters);
  }
  return { spans, parser: { style, rest } };
}

export const renderSpans = (spans) => spans.map(([classes, text]) => (classes ? html`<span class=${classes}>${text}</span>` : text));

/** Renders a complete piece of program output. */
export const Output = ({ text }) => html`<pre class="output">${renderSpans(parseAnsi(text, PLAIN).spans)}</pre>`;
