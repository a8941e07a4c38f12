//! The tokens of a selector: which characters may appear literally, and how the others are escaped.
//!
//! Tokens are label names, keys and values. They are escaped as in the text of labels, except that a selector
//! has more punctuation. Characters with a meaning in other systems' selectors (globs, comparisons) must be
//! escaped, so that no user mistakes a literal for a pattern. Input may use quotes instead. Output uses only
//! escapes, since earlier versions cannot parse quotes.

use super::SelectorError;

const HEX: &[u8; 16] = b"0123456789ABCDEF";

/// Whether a character ends a token.
pub(super) fn is_end(c: char) -> bool {
    c.is_whitespace() || matches!(c, '=' | '!' | '&' | '|' | '(' | ')' | ',' | ';')
}

/// Whether a character must be escaped in a token, although it does not end the token.
fn is_forbidden(c: char) -> bool {
    c.is_control() || matches!(c, '<' | '>' | '"' | '\'' | '~' | '*' | '{' | '}')
}

/// Appends the printed form of a name, key or value.
pub(super) fn print_into(token: &str, text: &mut String) {
    for c in token.chars() {
        if c == '%' || is_end(c) || is_forbidden(c) {
            escape_into(c, text);
        } else {
            text.push(c);
        }
    }
}

/// Appends a character as percent-escapes of its UTF-8 bytes.
pub(super) fn escape_into(c: char, text: &mut String) {
    for byte in c.encode_utf8(&mut [0; 4]).bytes() {
        text.push('%');
        text.push(char::from(HEX[usize::from(byte >> 4)]));
        text.push(char::from(HEX[usize::from(byte & 15)]));
    }
}

/// Parses a quoted token at the start of `text`. Returns it with and without its quotes. The content is
/// literal: escapes are not decoded.
pub(super) fn quoted(text: &str) -> Option<(&str, &str)> {
    let quote = text.chars().next().filter(|quote| matches!(quote, '"' | '\''))?;
    let token = text[1..].split(quote).next().filter(|token| token.len() + 1 < text.len())?;
    Some((&text[..token.len() + 2], token))
}

/// Decodes the percent-escapes of a token. `at` is the token's byte offset, for errors.
pub(super) fn decode(raw: &str, at: usize) -> Result<String, SelectorError> {
    let mut bytes = Vec::with_capacity(raw.len());
    let mut rest = raw.char_indices();
    while let Some((inside, c)) = rest.next() {
        if c == '%' {
            let mut digit = || rest.next()?.1.to_digit(16);
            let byte = digit().and_then(|high| u8::try_from(high << 4 | digit()?).ok());
            bytes.push(byte.ok_or(SelectorError::Escape { at: at + inside })?);
        } else if is_forbidden(c) {
            return Err(SelectorError::Forbidden { found: c, at: at + inside });
        } else {
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
    String::from_utf8(bytes).map_err(|_| SelectorError::NotUtf8 { at })
}
