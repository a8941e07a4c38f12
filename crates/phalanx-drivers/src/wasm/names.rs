//! Validates module and version names. The names are signed and become file names, so they may contain only
//! characters that every file system accepts and stores unchanged.

use super::error::WasmError;

/// The maximum length in bytes of a module, version, function or signer name. Names are sent with each call
/// and listing.
pub const NAME_BYTES_MAX: usize = 64;

/// The separator between module and version in a file name. It cannot occur in either.
pub(super) const SEPARATOR: char = '@';

fn is_plain(name: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_inner = |byte: u8| is_letter(byte) || matches!(byte, b'.' | b'-' | b'_' | b'+');
    name.len() <= NAME_BYTES_MAX
        && name.bytes().next().is_some_and(is_letter)
        && name.bytes().next_back().is_some_and(is_letter)
        && name.bytes().all(is_inner)
}

/// Validates a module name and a version name.
pub(super) fn check(module: &str, version: &str) -> Result<(), WasmError> {
    match [module, version].into_iter().find(|name| !is_plain(name)) {
        Some(name) => Err(WasmError::Name { name: shown(name) }),
        None => Ok(()),
    }
}

/// The maximum number of bytes of an untrusted name to include in an error.
const SHOWN_BYTES_MAX: usize = 128;

/// Truncates and escapes a name for an error message.
pub(super) fn shown(name: &str) -> String {
    shortened(name, SHOWN_BYTES_MAX).escape_debug().collect()
}

/// Truncates `text` to at most `bytes_max` bytes at a character boundary.
pub(super) fn shortened(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_simple_names_are_accepted() {
        for name in ["a", "0", "greet", "1.2.3", "2026-11-22+a1", "a_b", &"n".repeat(64)] {
            assert_eq!(check(name, name), Ok(()), "{name}");
        }
        for name in ["", ".", "..", "a.", "-a", "A", "ä", "a/b", "a\\b", "a@b", "a b", "a\0", &"n".repeat(65)]
        {
            assert!(matches!(check(name, "1"), Err(WasmError::Name { .. })), "{name}");
            assert!(matches!(check("a", name), Err(WasmError::Name { .. })), "{name}");
        }
        assert!(shown(&"ä\n".repeat(1_000)).len() <= 2 * SHOWN_BYTES_MAX);
    }
}
