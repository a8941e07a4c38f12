//! The text form of secret bytes: a prefix that identifies the kind, then base32 with a checksum that catches
//! typos.
//!
//! The encoding is lower-case RFC 4648 base32 without padding, because a person may have to read it aloud.
//! The checksum is the start of the SHA-256 hash of the prefix and the bytes, so one kind of secret is never
//! mistaken for another.

use ring::digest::{Context, SHA256};
use zeroize::Zeroizing;

const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
/// The checksum length. Four bytes miss one typo in four billion.
const CHECKSUM_BYTES: usize = 4;

/// The reason why a text is not a valid secret or credential. Never contains any of the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SecretTextError {
    /// The text does not start with the prefix of this kind of secret.
    #[error("this text does not start with {expected:?}; check that it is complete and of the right kind")]
    Prefix {
        /// The expected prefix.
        expected: &'static str,
    },
    /// The text is too short or too long.
    #[error(
        "this text has the wrong length after its prefix ({found} instead of {expected} characters); \
         copy it in full"
    )]
    Length {
        /// The expected number of characters after the prefix.
        expected: usize,
        /// The actual number of characters after the prefix.
        found: usize,
    },
    /// The text contains a character outside the base32 alphabet.
    #[error("character {at} after the prefix is invalid: only a-z and 2-7 are allowed")]
    Letter {
        /// The zero-based position of the character after the prefix.
        at: usize,
    },
    /// The checksum does not match.
    #[error("the checksum does not match; the text probably contains a typo")]
    Checksum,
}

fn checksum(prefix: &str, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut context = Context::new(&SHA256);
    context.update(prefix.as_bytes());
    context.update(bytes);
    let mut start = [0; CHECKSUM_BYTES];
    for (to, from) in start.iter_mut().zip(context.finish().as_ref()) {
        *to = *from;
    }
    start
}

const fn encoded_len(bytes: usize) -> usize {
    (bytes * 8).div_ceil(5)
}

/// Returns whether a character is one that editors, shells and mail clients put around a secret.
pub(super) fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'' | '`' | '\u{feff}' | '\0')
}

/// Returns the lines of a file of secrets that are neither blank nor a `#` comment, trimmed and numbered from 1.
pub(super) fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(|line| line.trim_matches(is_padding)));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Encodes `bytes` as base32, without a prefix or checksum.
pub(crate) fn base32(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(encoded_len(bytes.len()));
    let mut buffer = 0_u32;
    let mut bits = 0;
    for byte in bytes {
        buffer = (buffer << 8) | u32::from(*byte);
        bits += 8;
        while bits >= 5 {
            bits -= 5;
            text.push(char::from(ALPHABET[((buffer >> bits) & 31) as usize]));
        }
        buffer &= (1 << bits) - 1;
    }
    if bits > 0 {
        text.push(char::from(ALPHABET[((buffer << (5 - bits)) & 31) as usize]));
    }
    text
}

/// Encodes secret bytes as text with a prefix and a checksum.
pub(crate) fn encode(prefix: &str, bytes: &[u8]) -> String {
    let mut payload = Zeroizing::new(Vec::with_capacity(bytes.len() + CHECKSUM_BYTES));
    payload.extend_from_slice(bytes);
    payload.extend_from_slice(&checksum(prefix, bytes));
    format!("{prefix}{}", base32(&payload))
}

/// Decodes a text form of exactly `N` bytes. Surrounding whitespace and upper case are accepted.
pub(crate) fn decode<const N: usize>(
    prefix: &'static str,
    text: &str,
) -> Result<Zeroizing<[u8; N]>, SecretTextError> {
    let rest = after_prefix(prefix, text)?;
    let expected = encoded_len(N + CHECKSUM_BYTES);
    let found = rest.chars().count();
    if found != expected {
        return Err(SecretTextError::Length { expected, found });
    }
    let body = decode_checked(prefix, rest)?;
    let mut bytes = Zeroizing::new([0; N]);
    // The length check above guarantees exactly `N` bytes.
    bytes.copy_from_slice(&body);
    Ok(bytes)
}

/// Decodes a text form of up to `bytes_max` bytes.
pub(crate) fn decode_any(
    prefix: &'static str,
    text: &str,
    bytes_max: usize,
) -> Result<Zeroizing<Vec<u8>>, SecretTextError> {
    let rest = after_prefix(prefix, text)?;
    let expected = encoded_len(bytes_max + CHECKSUM_BYTES);
    let found = rest.chars().count();
    if found > expected {
        return Err(SecretTextError::Length { expected, found });
    }
    decode_checked(prefix, rest)
}

fn after_prefix<'a>(prefix: &'static str, text: &'a str) -> Result<&'a str, SecretTextError> {
    let text = text.trim();
    match text.get(..prefix.len()) {
        Some(start) if start.eq_ignore_ascii_case(prefix) => Ok(&text[prefix.len()..]),
        _ => Err(SecretTextError::Prefix { expected: prefix }),
    }
}

/// Decodes base32, verifies the checksum, and returns the bytes without it.
fn decode_checked(prefix: &str, letters: &str) -> Result<Zeroizing<Vec<u8>>, SecretTextError> {
    let mut payload = Zeroizing::new(Vec::with_capacity(letters.len() * 5 / 8));
    let mut buffer = 0_u32;
    let mut bits = 0;
    for (at, letter) in letters.chars().enumerate() {
        buffer = (buffer << 5) | digit(letter).ok_or(SecretTextError::Letter { at })?;
        bits += 5;
        if bits >= 8 {
            bits -= 8;
            payload.push((buffer >> bits) as u8);
            buffer &= (1 << bits) - 1;
        }
    }

    let Some((body, check)) = payload.split_last_chunk::<CHECKSUM_BYTES>() else {
        return Err(SecretTextError::Checksum);
    };
    if buffer != 0 || bits >= 5 || *check != checksum(prefix, body) {
        return Err(SecretTextError::Checksum);
    }

    let length = body.len();
    payload.truncate(length);
    Ok(payload)
}

fn digit(letter: char) -> Option<u32> {
    match letter.to_ascii_lowercase() {
        letter @ 'a'..='z' => Some(u32::from(letter) - u32::from('a')),
        letter @ '2'..='7' => Some(u32::from(letter) - u32::from('2') + 26),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bytes_round_trip(bytes: [u8; 16], long: [[u8; 32]; 2]) {
            prop_assert_eq!(*decode::<16>("p-", &encode("p-", &bytes)).unwrap(), bytes);
            prop_assert_eq!(*decode::<16>("p-", &format!(" {}\n", encode("p-", &bytes).to_uppercase())).unwrap(), bytes);
            let long = long.concat();
            prop_assert_eq!(decode::<64>("p-", &encode("p-", &long)).unwrap().to_vec(), long);
        }

        #[test]
        fn single_typo_is_detected(bytes: [u8; 16], at in 2_usize..34, other in 0_usize..32) {
            let mut text = encode("p-", &bytes).into_bytes();
            prop_assume!(text[at] != ALPHABET[other]);
            text[at] = ALPHABET[other];
            prop_assert_eq!(decode::<16>("p-", std::str::from_utf8(&text).unwrap()).unwrap_err(), SecretTextError::Checksum);
        }

        #[test]
        fn accepted_text_is_canonical(text in "(p-)?[a-z2-9 é]{0,40}") {
            if let Ok(bytes) = decode::<16>("p-", &text) {
                prop_assert_eq!(encode("p-", &*bytes), text.trim());
            }
        }
    }

    #[test]
    fn errors_identify_the_problem() {
        assert_eq!(decode::<16>("p-", "q-").unwrap_err(), SecretTextError::Prefix { expected: "p-" });
        assert_eq!(
            decode::<16>("p-", "p-a").unwrap_err(),
            SecretTextError::Length { expected: 32, found: 1 }
        );
        let text = format!("p-a1{}", "a".repeat(30));
        assert_eq!(decode::<16>("p-", &text).unwrap_err(), SecretTextError::Letter { at: 1 });
    }
}
