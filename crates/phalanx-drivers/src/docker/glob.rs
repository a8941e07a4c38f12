//! Glob patterns in which `*` matches zero or more characters.

/// Returns whether `text` matches `pattern`. Runs in time proportional to the product of their lengths at
/// worst.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let mut parts = rest.split('*');
    let last = parts.next_back().unwrap_or_default();
    for part in parts {
        // The earliest match is optimal because it leaves the most text for the rest of the pattern.
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    text.ends_with(last)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A slow, obviously correct reference implementation of glob matching.
    fn reference_matches(pattern: &[u8], text: &[u8]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some((b'*', rest)) => (0..=text.len()).any(|from| reference_matches(rest, &text[from..])),
            Some((byte, rest)) => text.first() == Some(byte) && reference_matches(rest, &text[1..]),
        }
    }

    proptest! {
        #[test]
        fn agrees_with_reference_implementation(pattern in "[ab*]{0,8}", text in "[ab]{0,8}") {
            prop_assert_eq!(matches(&pattern, &text), reference_matches(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
