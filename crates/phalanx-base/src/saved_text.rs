//! Decoding of text files in the encodings that editors, shells and Windows write.

use std::borrow::Cow;

/// An error from decoding a file's bytes as text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SavedTextError {
    /// A line is not valid UTF-8, for example because the file uses a Windows code page or is binary.
    #[error("line {line} is not UTF-8: save it as UTF-8")]
    NotUtf8 {
        /// The 1-based number of the invalid line.
        line: usize,
    },
    /// The file starts like UTF-16 or UTF-32 but is not valid UTF-16.
    #[error("the text is neither UTF-8 nor valid UTF-16: save it as UTF-8")]
    NotUtf16,
}

const BOM: char = '\u{feff}';

/// Decodes a user-written file as UTF-8 or UTF-16, with or without a byte order mark, and converts all line
/// endings to line feeds.
///
/// An owned result is written into a single allocation that is never reallocated, so the caller can zeroize a
/// secret.
///
/// # Errors
/// Returns a [`SavedTextError`] if the bytes are not valid text. The error never quotes the contents.
pub fn saved_text(bytes: &[u8]) -> Result<Cow<'_, str>, SavedTextError> {
    match bytes {
        [0xff, 0xfe, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] => decode_utf16(bytes, u16::from_be_bytes),
        // Without a byte order mark, detect UTF-16 by a leading ASCII character.
        [1..0x80, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, 1..0x80, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => decode_utf8(bytes),
    }
}

fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Result<Cow<'_, str>, SavedTextError> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return Err(SavedTextError::NotUtf16) };
    // Two bytes of UTF-16 become at most three bytes of UTF-8.
    let mut lines = Lines::with_capacity(bytes.len() * 3 / 2);
    for (at, character) in char::decode_utf16(pairs.iter().map(|pair| to_unit(*pair))).enumerate() {
        match character {
            Ok(BOM) if at == 0 => {}
            Ok('\0') | Err(_) => return Err(SavedTextError::NotUtf16),
            Ok(character) => lines.push(character),
        }
    }
    Ok(Cow::Owned(lines.text))
}

fn decode_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, SavedTextError> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        SavedTextError::NotUtf8 { line: 1 + before.iter().filter(|byte| **byte == b'\n').count() }
    })?;
    let text = text.strip_prefix(BOM).unwrap_or(text);
    if !text.contains('\r') {
        return Ok(Cow::Borrowed(text));
    }
    let mut lines = Lines::with_capacity(text.len());
    text.chars().for_each(|character| lines.push(character));
    Ok(Cow::Owned(lines.text))
}

/// A string builder that converts CR and CRLF line endings to LF.
struct Lines {
    text: String,
    is_after_return: bool,
}

impl Lines {
    fn with_capacity(bytes: usize) -> Self {
        Self { text: String::with_capacity(bytes), is_after_return: false }
    }

    fn push(&mut self, character: char) {
        match character {
            '\r' => self.text.push('\n'),
            '\n' if self.is_after_return => {}
            character => self.text.push(character),
        }
        self.is_after_return = character == '\r';
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "zone = \"Zürich\"\nrole = \"worker\"\n";

    fn wide(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_supported_encodings_decode_to_same_text() {
        let (crlf, cr) = (TEXT.replace('\n', "\r\n"), TEXT.replace('\n', "\r"));
        for bytes in [
            TEXT.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", TEXT.as_bytes()].concat(),
            crlf.clone().into_bytes(),
            cr.into_bytes(),
            [b"\xff\xfe", &wide(&crlf, u16::to_le_bytes)[..]].concat(),
            [b"\xfe\xff", &wide(TEXT, u16::to_be_bytes)[..]].concat(),
            wide(TEXT, u16::to_le_bytes),
            wide(&crlf, u16::to_be_bytes),
        ] {
            assert_eq!(saved_text(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
        }
        assert_eq!(saved_text(b"").as_deref(), Ok(""));
    }

    #[test]
    fn invalid_encoding_error_gives_line_and_remedy() {
        let latin = b"cluster = \"a\"\nzone = \"Z\xfcrich\"\n";
        let error = saved_text(latin).unwrap_err();
        assert_eq!(error.to_string(), "line 2 is not UTF-8: save it as UTF-8");
        for broken in [&b"\xff\xfea"[..], b"\xff\xfe\0\xd8", b"\xff\xfe\0\0a\0\0\0", b"a\0b"] {
            assert!(saved_text(broken).unwrap_err().to_string().contains("save it as UTF-8"), "{broken:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = saved_text(&bytes);
        }
    }
}
