//! Compares file names as a file system does, so that one downloaded file does not replace another.

use std::borrow::Cow;

use unicode_normalization::UnicodeNormalization;

/// Returns a key that is equal for all paths that may name the same file on this machine.
///
/// Most file systems that ignore case also ignore whether an accent is a separate character. On macOS, all do.
#[must_use]
pub fn file_name_key(path: &[u8], ignores_case: bool) -> Cow<'_, [u8]> {
    if !ignores_case && !cfg!(target_os = "macos") {
        return path.into();
    }

    let mut key = Vec::with_capacity(path.len());
    for chunk in path.utf8_chunks() {
        let mut text: String = chunk.valid().nfd().collect();
        if ignores_case {
            // Some letters have several lowercase or several uppercase forms.
            text = text.to_lowercase().to_uppercase();
        }
        key.extend(text.as_bytes());
        key.extend(chunk.invalid());
    }
    key.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collide(one: impl AsRef<[u8]>, other: impl AsRef<[u8]>) -> bool {
        file_name_key(one.as_ref(), true) == file_name_key(other.as_ref(), true)
    }

    #[test]
    fn spellings_of_one_name_have_one_key() {
        for (one, other) in [("A/b.txt", "a/B.TXT"), ("É", "e\u{301}"), ("ς", "σ"), ("ẞ", "ss")] {
            assert!(collide(one, other), "{one} and {other}");
        }
        assert!(collide(b"A\xff", b"a\xff"));
    }

    #[test]
    fn different_names_keep_different_keys() {
        assert!(!collide("é", "e"));
        assert!(!collide(b"a\xfe", b"a\xff"));
        assert_ne!(file_name_key(b"A", false), file_name_key(b"a", false));
    }
}
