//! Topic filters: `+` matches any single level, and `#` matches all remaining levels.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::topic::{ParseVisitor, TopicError, TopicName, check};

/// An MQTT topic filter, such as `plant/+/heat`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Filter(Arc<str>);

impl Filter {
    /// Parses a topic filter.
    ///
    /// # Errors
    ///
    /// Returns [`TopicError`] if `text` is not a valid topic filter.
    pub fn new(text: &str) -> Result<Self, TopicError> {
        check(text)?;
        let mut levels = text.split('/').peekable();
        while let Some(level) = levels.next() {
            let has_wildcard = level.bytes().any(|byte| matches!(byte, b'+' | b'#'));
            let is_valid = level == "+" || level == "#" && levels.peek().is_none();
            if has_wildcard && !is_valid {
                return Err(TopicError::Misplaced);
            }
        }
        Ok(Self(text.into()))
    }

    /// Returns the filter as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the filter matches `topic`. `plant/#` also matches `plant`. A filter that begins with
    /// a wildcard does not match topics that begin with `$`.
    #[must_use]
    pub fn matches(&self, topic: &TopicName) -> bool {
        if *self.0 == *topic.as_str() {
            // Fast path: most filters have no wildcard.
            return true;
        }
        if topic.is_reserved() && self.begins_with_wildcard() {
            return false;
        }
        let mut levels = topic.as_str().split('/');
        for wanted in self.0.split('/') {
            match (wanted, levels.next()) {
                ("#", _) => return true,
                ("+", Some(_)) => {}
                (wanted, Some(level)) if wanted == level => {}
                _ => return false,
            }
        }
        levels.next().is_none()
    }

    /// Returns whether this filter matches every topic that `other` matches.
    #[must_use]
    pub fn covers(&self, other: &Filter) -> bool {
        if self.begins_with_wildcard() && other.0.starts_with('$') {
            return false;
        }
        let mut theirs = other.0.split('/');
        for ours in self.0.split('/') {
            match (ours, theirs.next()) {
                ("#", _) => return true,
                (_, Some("#")) | (_, None) => return false,
                ("+", Some(_)) => {}
                (ours, Some(level)) if ours == level => {}
                _ => return false,
            }
        }
        theirs.next().is_none()
    }

    /// Returns the topic filter of a shared subscription, such as `plant/#` for `$share/workers/plant/#`.
    /// Returns `None` if this is not a valid shared subscription.
    #[must_use]
    pub fn shared(&self) -> Option<Self> {
        let (group, topics) = self.0.strip_prefix("$share/")?.split_once('/')?;
        let is_name = !group.is_empty() && !group.contains(['+', '#']);
        if is_name { Self::new(topics).ok() } else { None }
    }

    /// Returns whether the filter's first level is a wildcard.
    #[must_use]
    pub fn begins_with_wildcard(&self) -> bool {
        self.0.starts_with(['+', '#'])
    }
}

impl From<&TopicName> for Filter {
    /// Creates a filter that matches only `topic`.
    fn from(topic: &TopicName) -> Self {
        Self(topic.as_str().into())
    }
}

impl FromStr for Filter {
    type Err = TopicError;

    fn from_str(text: &str) -> Result<Self, TopicError> {
        Self::new(text)
    }
}

impl Borrow<str> for Filter {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(ParseVisitor(Self::new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_must_occupy_an_entire_level() {
        for text in ["+", "#", "/", "a/+/b", "+/+", "a/#", "+/#", "$SYS/#"] {
            assert_eq!(Filter::new(text).unwrap().as_str(), text);
        }
        for text in ["a+", "+a/b", "a/#/b", "a#", "#/", "a/b+/c"] {
            assert_eq!(Filter::new(text), Err(TopicError::Misplaced), "{text}");
        }
    }

    #[test]
    fn filters_match_the_examples_of_the_specification() {
        let matches = |filter, topic| Filter::new(filter).unwrap().matches(&TopicName::new(topic).unwrap());
        for (filter, topic) in [
            ("sport/tennis/#", "sport/tennis"),
            ("sport/tennis/#", "sport/tennis/a/b"),
            ("#", "a/b"),
            ("+/+", "/finance"),
            ("/+", "/finance"),
            ("$SYS/#", "$SYS/a"),
            ("$SYS/+/b", "$SYS/a/b"),
            ("a//b", "a//b"),
            ("a/+/b", "a//b"),
        ] {
            assert!(matches(filter, topic), "{filter} {topic}");
        }
        for (filter, topic) in [
            ("sport/+", "sport"),
            ("+", "/finance"),
            ("#", "$SYS/a"),
            ("+/a", "$SYS/a"),
            ("a/b", "a/b/c"),
            ("a/b/c", "a/b"),
        ] {
            assert!(!matches(filter, topic), "{filter} {topic}");
        }
    }

    #[test]
    fn filter_covers_another_if_it_matches_all_its_topics() {
        let covers = |one: &str, other: &str| Filter::new(one).unwrap().covers(&Filter::new(other).unwrap());
        for (one, other) in
            [("#", "a/+"), ("a/#", "a"), ("a/#", "a/#"), ("a/+", "a/b"), ("+/+", "a/+"), ("a/+/#", "a/b/c/#")]
        {
            assert!(covers(one, other), "{one} {other}");
        }
        for (one, other) in
            [("a/+", "a/#"), ("a/b", "a/+"), ("#", "$SYS/a"), ("a/+/#", "a/#"), ("a/b/c", "a/b")]
        {
            assert!(!covers(one, other), "{one} {other}");
        }
    }

    #[test]
    fn shared_subscription_has_a_share_name_and_a_filter() {
        let shared = |text: &str| Filter::new(text).unwrap().shared().map(|topics| topics.to_string());
        assert_eq!(shared("$share/workers/plant/+/#").as_deref(), Some("plant/+/#"));
        assert_eq!(shared("$share/workers//plant").as_deref(), Some("/plant"));
        for text in
            ["$share", "$share/workers", "$share//plant", "$share/workers/", "$share/+/plant", "share/a/b"]
        {
            assert_eq!(shared(text), None, "{text}");
        }
    }
}
