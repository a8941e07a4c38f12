//! Escapes and measures untrusted text for display on a terminal.

use std::borrow::Cow;
use std::fmt::Write;

pub(crate) use phalanx_operator::forms::escape::{bytes, line, text};
use phalanx_operator::forms::escape::{is_plain, needs_escape};
use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthStr;

/// Escapes each item to one line, and ends it with a newline. A trailing carriage return is dropped.
pub(crate) fn lines(lines: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let escaped = |text: &str| line(text.strip_suffix('\r').unwrap_or(text)).into_owned() + "\n";
    lines.into_iter().map(|text| escaped(text.as_ref())).collect()
}

/// Escapes a log event that `tracing` has formatted. Its colors are preserved, which is safe because
/// `tracing` has already escaped the color sequences in untrusted text. Continuation lines are indented, so
/// that they cannot pass for another event.
pub(super) fn event(event: &str) -> Cow<'_, str> {
    let (event_text, end) = event.strip_suffix('\n').map_or((event, ""), |text| (text, "\n"));
    if !event_text.chars().any(needs_escape) {
        return event.into();
    }
    let mut escaped = String::new();
    let mut rest = event_text;
    while let Some(at) = rest.find(needs_escape) {
        escaped.push_str(&rest[..at]);
        rest = &rest[at..];
        let colour = colour_length(rest);
        let length = colour.or_else(|| rest.chars().next().map(char::len_utf8)).unwrap_or(rest.len());
        let (hidden, after) = rest.split_at(length);
        match hidden {
            "\n" => escaped.push_str("\n    "),
            "\t" => escaped.push('\t'),
            _ if colour.is_some() => escaped.push_str(hidden),
            _ => escaped.push_str(&line(hidden)),
        }
        rest = after;
    }
    (escaped + rest + end).into()
}

/// Returns the length of the escape sequence at the start of `text`, if it only sets colors and text style.
fn colour_length(text: &str) -> Option<usize> {
    let numbers = text.strip_prefix("\u{1b}[")?;
    let end = numbers.find(|character: char| !character.is_ascii_digit() && character != ';')?;
    numbers[end..].starts_with('m').then_some("\u{1b}[".len() + end + 1)
}

/// Escapes the terminal control characters in serialized JSON, except for newlines. The JSON value is
/// unchanged.
pub(super) fn json(json: String) -> String {
    let must_escape = |character| needs_escape(character) && character != '\n';
    if is_plain(&json, true) || !json.chars().any(must_escape) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        if must_escape(character) {
            // The serializer has already escaped some control characters. Those that remain occur only inside
            // strings and are single UTF-16 units, so one `\u` escape is enough.
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns the number of terminal columns that an escaped line occupies.
pub(super) fn width(escaped: &str) -> usize {
    if is_plain(escaped, false) { escaped.len() } else { escaped.width() }
}

/// Truncates `text` with `…` so that its escaped form fits in `columns`. Never splits a grapheme.
pub(crate) fn truncate(text: &str, columns: usize) -> Cow<'_, str> {
    if width(&line(text)) <= columns {
        return text.into();
    }
    let mut remaining = columns.saturating_sub(1);
    let fits = |character: &&str| match remaining.checked_sub(width(&line(character))) {
        Some(rest) => {
            remaining = rest;
            true
        }
        None => false,
    };
    text.graphemes(true).take_while(fits).chain(["…"]).collect::<String>().into()
}

/// Escapes a program's output incrementally, chunk by chunk.
#[derive(Debug, Default)]
pub(super) struct StreamEscaper {
    /// The start of a UTF-8 sequence or of a CRLF that may continue in the next chunk.
    partial: Vec<u8>,
}

impl StreamEscaper {
    pub(super) fn next(&mut self, bytes: &[u8]) -> String {
        let partial = std::mem::take(&mut self.partial);
        let bytes = if partial.is_empty() { Cow::from(bytes) } else { [&partial, bytes].concat().into() };
        let is_incomplete =
            |rest: &[u8]| std::str::from_utf8(rest).is_err_and(|error| error.error_len().is_none());
        let mut escaped = String::new();
        let mut chunks = bytes.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            let (mut valid, invalid) = (chunk.valid(), chunk.invalid());
            if chunks.peek().is_none() {
                if is_incomplete(invalid) {
                    self.partial = invalid.to_vec();
                } else if let (Some(before), true) = (valid.strip_suffix('\r'), invalid.is_empty()) {
                    (valid, self.partial) = (before, b"\r".to_vec());
                }
            }
            escaped.push_str(&text(valid));
            if self.partial.is_empty() {
                escaped.extend(invalid.escape_ascii().map(char::from));
            }
        }
        escaped
    }

    /// Returns the escaped remainder at the end of the stream.
    pub(super) fn end(&mut self) -> String {
        std::mem::take(&mut self.partial).escape_ascii().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "\u{1b}]0;title\u{7}\u{1b}[2J\rx\u{8}\u{202e}\u{85}\u{9b}\u{2028}\0\u{7f}";
    const SHOWN: &str = r"\u{1b}]0;title\u{7}\u{1b}[2J\rx\u{8}\u{202e}\u{85}\u{9b}\u{2028}\0\u{7f}";
    const READABLE: &str = "größer 東京 עברית العربية हिन्दी e\u{301} 👩‍👩‍👧 🏴‍☠️ می‌خواهم";

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!((line(HOSTILE), text(HOSTILE)), (SHOWN.into(), SHOWN.into()));
        assert_eq!(line(SHOWN), SHOWN, "nothing is escaped twice");
        assert_eq!((line(READABLE), text(READABLE)), (READABLE.into(), READABLE.into()));
        assert_eq!(text("a\r\n\tb\rc\n"), "a\n\tb\\rc\n");
        assert_eq!(line("a\n\tb"), r"a\n\tb");
        assert_eq!(bytes(b"\xff\x1b\n\xc3\xbc"), r"\xff\u{1b}\nü");
    }

    #[test]
    fn escaped_json_parses_to_the_same_value() {
        let value = serde_json::json!({HOSTILE: [HOSTILE, READABLE, "a\nb"]});
        for written in [value.to_string(), format!("{value:#}")] {
            let escaped = json(written);
            assert!(
                !escaped.chars().any(|character| needs_escape(character) && character != '\n'),
                "{escaped}"
            );
            assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
        }
    }

    #[test]
    fn log_event_keeps_its_colors_and_cannot_forge_another() {
        let prefix = "\u{1b}[2m12:00\u{1b}[0m \u{1b}[1;32mINFO\u{1b}[0m";
        assert_eq!(
            event(&format!("{prefix} a\u{202e}\rb\u{1b}[2J\u{1b}\n")),
            format!("{prefix} a\\u{{202e}}\\rb\\u{{1b}}[2J\\u{{1b}}\n")
        );
        assert_eq!(event("one\n12:00 INFO two\n"), "one\n    12:00 INFO two\n");
    }

    #[test]
    fn truncation_does_not_split_graphemes() {
        assert_eq!(truncate("abcdef", 6), "abcdef");
        assert_eq!(truncate("abcdef", 5), "abcd…");
        assert_eq!(truncate("東京東京", 6), "東京…");
        assert_eq!(truncate("e\u{301}e\u{301}e\u{301}", 2), "e\u{301}…");
        assert_eq!(truncate("👩‍👩‍👧👩‍👩‍👧", 3), "👩‍👩‍👧…");
        let cut = truncate("\u{1b}\u{1b}\u{1b}", 14);
        assert_eq!((&*cut, width(&line(&cut))), ("\u{1b}\u{1b}…", 13), "the escaped form must fit");
    }

    #[test]
    fn chunked_escaping_matches_escaping_at_once() {
        let input = [HOSTILE.as_bytes(), b"\xff\x9b2J", READABLE.as_bytes(), b"\r\nend\r\n\xf0\x9f"].concat();
        let expected = format!("{SHOWN}\\xff\\x9b2J{READABLE}\nend\n\\xf0\\x9f");
        for length in 1..input.len() {
            let mut escaper = StreamEscaper::default();
            let escaped: String = input.chunks(length).map(|chunk| escaper.next(chunk)).collect();
            assert_eq!(escaped + &escaper.end(), expected, "in chunks of {length}");
        }
    }
}
