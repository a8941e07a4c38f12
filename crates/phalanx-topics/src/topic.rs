//! Topic names: levels separated by slashes, such as `plant/7/heat`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The maximum length of a topic name or filter in bytes.
pub const TOPIC_BYTES_MAX: usize = 1 << 10;

/// The maximum number of levels in a topic name or filter.
pub const LEVELS_MAX: usize = 32;

/// The reason why a string is not a valid topic name or filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The topic or filter is empty.
    #[error("a topic or filter must not be empty")]
    Empty,
    /// The topic or filter is longer than [`TOPIC_BYTES_MAX`].
    #[error("a topic or filter can have at most {TOPIC_BYTES_MAX} bytes, but this one has {bytes}")]
    TooLong {
        /// The length of the topic or filter in bytes.
        bytes: usize,
    },
    /// The topic or filter has more than [`LEVELS_MAX`] levels.
    #[error("a topic or filter can have at most {LEVELS_MAX} levels")]
    TooDeep,
    /// The topic or filter contains a NUL character, which MQTT forbids.
    #[error("a topic or filter must not contain a NUL character")]
    Nul,
    /// A topic name contains a wildcard, which only filters may have.
    #[error("a topic name must not contain a wildcard (+ or #); only filters can")]
    Wildcard,
    /// A filter has `+` or `#` next to other characters in a level, or `#` before its last level.
    #[error("+ must be an entire level and # the entire last level, as in plant/+/heat and plant/#")]
    Misplaced,
    /// A subscriber that is not an MQTT client tried to use a shared subscription.
    #[error("only MQTT clients can use shared subscriptions: remove $share/ and the share name")]
    Shared,
}

/// An MQTT topic name, such as `plant/7/heat`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName(Arc<str>);

impl TopicName {
    /// Parses a topic name.
    ///
    /// # Errors
    ///
    /// Returns [`TopicError`] if `text` is not a valid topic name.
    pub fn new(text: &str) -> Result<Self, TopicError> {
        check(text)?;
        if text.bytes().any(|byte| matches!(byte, b'+' | b'#')) {
            return Err(TopicError::Wildcard);
        }
        Ok(Self(text.into()))
    }

    /// Returns the topic name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the topic begins with `$`. Such topics are reserved for the cluster, and filters that
    /// begin with a wildcard do not match them.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with('$')
    }
}

/// Checks the rules that apply to both topic names and filters.
pub(crate) fn check(text: &str) -> Result<(), TopicError> {
    if text.is_empty() {
        return Err(TopicError::Empty);
    }
    if text.len() > TOPIC_BYTES_MAX {
        return Err(TopicError::TooLong { bytes: text.len() });
    }
    let mut levels = 1;
    for byte in text.bytes() {
        match byte {
            0 => return Err(TopicError::Nul),
            b'/' => levels += 1,
            _ => {}
        }
    }
    if levels > LEVELS_MAX { Err(TopicError::TooDeep) } else { Ok(()) }
}

impl FromStr for TopicName {
    type Err = TopicError;

    fn from_str(text: &str) -> Result<Self, TopicError> {
        Self::new(text)
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Serialize for TopicName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TopicName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(ParseVisitor(Self::new))
    }
}

/// A serde visitor that parses a borrowed or owned string into a topic name or filter.
pub(crate) struct ParseVisitor<T>(pub(crate) fn(&str) -> Result<T, TopicError>);

impl<T> serde::de::Visitor<'_> for ParseVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a topic or filter")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<T, E> {
        (self.0)(text).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_name_is_validated() {
        for text in ["a", "/", "a//b", "plant/7/heat", "ä b/c", "$SYS/x"] {
            assert_eq!(TopicName::new(text).unwrap().as_str(), text);
        }
        assert_eq!(TopicName::new(""), Err(TopicError::Empty));
        assert_eq!(TopicName::new("a\0"), Err(TopicError::Nul));
        assert_eq!(TopicName::new("a/+"), Err(TopicError::Wildcard));
        assert_eq!(TopicName::new("a#"), Err(TopicError::Wildcard));
        assert_eq!(TopicName::new(&"a".repeat(1_025)), Err(TopicError::TooLong { bytes: 1_025 }));
        assert!(TopicName::new(&"/".repeat(LEVELS_MAX - 1)).is_ok());
        assert_eq!(TopicName::new(&"/".repeat(LEVELS_MAX)), Err(TopicError::TooDeep));
    }

    #[test]
    fn owned_strings_can_be_deserialized() {
        use serde::de::IntoDeserializer;
        use serde::de::value::{Error, StringDeserializer};
        let text = |text: &str| -> StringDeserializer<Error> { text.to_owned().into_deserializer() };
        assert_eq!(TopicName::deserialize(text("a/b")).unwrap().as_str(), "a/b");
        assert_eq!(crate::Filter::deserialize(text("a/+")).unwrap().as_str(), "a/+");
        assert!(TopicName::deserialize(text("a/+")).is_err());
    }
}
