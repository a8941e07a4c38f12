//! The validated names of sets and objects.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The name of a set: 1 to 64 characters from `a-z A-Z 0-9 . _ -`, starting with a letter or a digit. Cheap
/// to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SetName(Arc<str>);

/// The name of an object within its set: up to 1 KiB of text, with segments separated by `/`. Cheap to clone.
///
/// Every name is a valid relative file path: no segment is empty, `.` or `..`, and there are no control
/// characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ObjectName(Arc<str>);

/// The reason why a set name or object name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DataNameError {
    /// The name is empty or too long.
    #[error("the name must be 1 to {length_max} bytes long, not {length}")]
    Length {
        /// The length of the name in bytes.
        length: usize,
        /// The maximum length in bytes.
        length_max: usize,
    },
    /// The name contains a forbidden character.
    #[error("invalid character {found:?} at byte {at} of {name:?}: {allowed}")]
    Forbidden {
        /// The invalid name, truncated to 80 characters.
        name: String,
        /// The forbidden character.
        found: char,
        /// The byte offset of the character.
        at: usize,
        /// A description of the allowed characters.
        allowed: &'static str,
    },
    /// A path segment of the object name is empty, `.` or `..`.
    #[error("{name:?} has the invalid segment {step:?}: use a relative path such as 2026/cat.jpg")]
    Step {
        /// The invalid name, truncated to 80 characters.
        name: String,
        /// The invalid segment.
        step: String,
    },
}

/// The maximum number of characters of an invalid name that an error quotes.
const SHOWN_CHARS_MAX: usize = 80;

fn shown(name: &str) -> String {
    name.chars().take(SHOWN_CHARS_MAX).collect()
}

fn forbidden(name: &str, (at, found): (usize, char), allowed: &'static str) -> DataNameError {
    DataNameError::Forbidden { name: shown(name), found, at, allowed }
}

fn check_length(name: &str, length_max: usize) -> Result<(), DataNameError> {
    match name.len() {
        length if (1..=length_max).contains(&length) => Ok(()),
        length => Err(DataNameError::Length { length, length_max }),
    }
}

/// The fast path for validating object names, which matters for long listings. Accepts printable ASCII with
/// no segment that is empty or starts with a dot.
fn is_plain(mut name: &[u8]) -> bool {
    let mut previous = b'/';
    while let [byte @ b' '..=b'~', rest @ ..] = name {
        if previous == b'/' && matches!(byte, b'/' | b'.') {
            return false;
        }
        (previous, name) = (*byte, rest);
    }
    name.is_empty() && previous != b'/'
}

impl SetName {
    /// The maximum length of a set name in bytes.
    pub const LENGTH_MAX: usize = 64;

    /// Validates a set name.
    ///
    /// # Errors
    /// [`DataNameError`] if the name is empty, too long, or contains a forbidden character.
    pub fn new(name: &str) -> Result<Self, DataNameError> {
        check_length(name, Self::LENGTH_MAX)?;
        let is_allowed =
            |(at, c): &(usize, char)| c.is_ascii_alphanumeric() || (*at > 0 && matches!(c, '.' | '_' | '-'));
        let allowed = "a set name may contain a-z, A-Z, 0-9 and, after the first character, '.', '_' and '-'";
        match name.char_indices().find(|found| !is_allowed(found)) {
            Some(found) => Err(forbidden(name, found, allowed)),
            None => Ok(Self(name.into())),
        }
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl ObjectName {
    /// The maximum length of an object name in bytes.
    pub const LENGTH_MAX: usize = 1 << 10;

    /// Validates an object name.
    ///
    /// # Errors
    /// [`DataNameError`] if the name is empty or too long, or contains a control character or an invalid
    /// segment.
    pub fn new(name: &str) -> Result<Self, DataNameError> {
        check_length(name, Self::LENGTH_MAX)?;
        if is_plain(name.as_bytes()) {
            return Ok(Self(name.into()));
        }
        if let Some(found) = name.char_indices().find(|(_, c)| c.is_control()) {
            return Err(forbidden(name, found, "an object name must not contain control characters"));
        }
        match name.split('/').find(|segment| matches!(*segment, "" | "." | "..")) {
            Some(segment) => Err(DataNameError::Step { name: shown(name), step: segment.to_owned() }),
            None => Ok(Self(name.into())),
        }
    }

    /// Returns the name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Implements the string conversions and formatting traits for a name type.
macro_rules! text {
    ($name:ident) => {
        impl FromStr for $name {
            type Err = DataNameError;
            fn from_str(name: &str) -> Result<Self, DataNameError> {
                Self::new(name)
            }
        }

        impl TryFrom<String> for $name {
            type Error = DataNameError;
            fn try_from(name: String) -> Result<Self, DataNameError> {
                Self::new(&name)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.as_ref().to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

text!(SetName);
text!(ObjectName);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn object_names_must_be_relative_paths() {
        for name in ["a", "2026/cat.jpg", "Größe/ü b", "..a/b..", &"n".repeat(1_024)] {
            assert!(ObjectName::new(name).is_ok(), "{name}");
        }
        for name in ["", "/a", "a/", "a//b", ".", "a/../b", "./a", "a\0", "a\nb", &"n".repeat(2_048)] {
            assert!(ObjectName::new(name).is_err(), "{name}");
        }
        let error = ObjectName::new("a/../b").unwrap_err().to_string();
        assert_eq!(
            error,
            r#""a/../b" has the invalid segment "..": use a relative path such as 2026/cat.jpg"#
        );
    }

    #[test]
    fn set_names_allow_only_plain_characters() {
        assert!(SetName::new("photos-2026.a_b").is_ok());
        for name in ["", "-a", ".a", "a/b", "ä", &"n".repeat(65)] {
            assert!(SetName::new(name).is_err(), "{name}");
        }
    }

    proptest! {
        #[test]
        fn serde_refuses_what_the_parser_refuses(text in "[a-z./]{0,9}|.{0,70}") {
            let bytes = postcard::to_vec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<ObjectName>(&bytes).ok(), text.parse().ok());
            prop_assert_eq!(postcard::from_bytes::<SetName>(&bytes).ok(), text.parse().ok());
        }
    }
}
