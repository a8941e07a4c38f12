// Escapes untrusted text: control characters and bidirectional overrides are shown in the form `\u{1b}`.

const HIDDEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;

const escapeChar = (char) => `\\u{${char.codePointAt(0).toString(16)}}`;

/** Returns `text` with control characters escaped. Newlines and tabs are kept. */
export const escapeText = (text) => String(text ?? "").replaceAll("\r\n", "\n").replace(HIDDEN, escapeChar);
