//! Escapes untrusted text for display on a terminal.
//!
//! A program name, a label or an error may contain control characters, or characters that change the text's
//! direction. They are shown in Rust or JSON escape syntax, such as `\u{1b}`. Escaping is idempotent.

use std::borrow::Cow;

/// Returns whether a terminal interprets this character instead of displaying it. Zero-width joiners are
/// excluded, because emoji and many scripts need them.
pub fn needs_escape(character: char) -> bool {
    let is_bidi_control = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    let ends_line = matches!(character, '\u{2028}' | '\u{2029}');
    character.is_control() || is_bidi_control || ends_line
}

/// Returns whether `text` has only printable ASCII, and newlines if `line_ends` is set. Checking bytes is
/// much faster than decoding characters.
pub fn is_plain(text: &str, line_ends: bool) -> bool {
    let mut rest = text.as_bytes();
    while let [byte, tail @ ..] = rest {
        if !(matches!(byte, b' '..=b'~') || line_ends && *byte == b'\n') {
            return false;
        }
        rest = tail;
    }
    true
}

fn escape_chars(characters: impl Iterator<Item = char>, is_allowed: impl Fn(char) -> bool) -> String {
    let mut escaped = String::new();
    for character in characters {
        if needs_escape(character) && !is_allowed(character) {
            escaped.extend(character.escape_debug());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Escapes multi-line text, and preserves its newlines and tabs.
pub fn text(text: &str) -> Cow<'_, str> {
    let is_allowed = |character| matches!(character, '\n' | '\t');
    if is_plain(text, true)
        || !text.chars().any(|character| needs_escape(character) && !is_allowed(character))
    {
        return text.into();
    }
    escape_chars(text.replace("\r\n", "\n").chars(), is_allowed).into()
}

/// Escapes text, including its newlines, so that it stays on one line.
pub fn line(text: &str) -> Cow<'_, str> {
    if !is_plain(text, false) && text.chars().any(needs_escape) {
        escape_chars(text.chars(), |_| false).into()
    } else {
        text.into()
    }
}

/// Escapes bytes that are mostly UTF-8, so that they stay on one line.
pub fn bytes(bytes: &[u8]) -> String {
    bytes
        .utf8_chunks()
        .map(|chunk| format!("{}{}", line(chunk.valid()), chunk.invalid().escape_ascii()))
        .collect()
}
