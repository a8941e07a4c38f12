//! An index of retained messages, sorted by topic level by level, so that a filter can skip ranges that
//! cannot match.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::filter::Filter;
use crate::message::Message;
use crate::topic::TopicName;

/// The level separator in index keys. Topics cannot contain it and it sorts first, so a topic's descendants
/// directly follow it.
const END: char = '\0';
/// Appended to a topic's key to form the first key after all of the topic's descendants.
const AFTER_SUBTREE: char = '\u{1}';

/// A cursor for iterating over the retained messages that match a filter, in topic order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedPlace {
    /// The index key at which the search resumes.
    key: String,
    /// Whether the retained message at `key` has already been returned, so that the search resumes after it.
    is_passed: bool,
}

impl RetainedPlace {
    /// Marks the last message found as consumed, so that the next search starts after it.
    pub fn pass(&mut self) {
        self.is_passed = true;
    }

    /// Returns the cursor's state, from which [`from_parts`](Self::from_parts) restores it on any node.
    #[doc(hidden)]
    #[must_use]
    pub fn to_parts(&self) -> (String, bool) {
        (self.key.clone(), self.is_passed)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn from_parts((key, is_passed): (String, bool)) -> Self {
        Self { key, is_passed }
    }

    pub(super) fn after(topic: &TopicName) -> Self {
        Self { key: key(topic).into(), is_passed: true }
    }

    fn seek(&mut self, key: &str, is_passed: bool) {
        self.key.clear();
        self.key.push_str(key);
        self.is_passed = is_passed;
    }
}

/// The retained message of each topic, sorted by index key.
#[derive(Debug, Default)]
pub(super) struct Index(BTreeMap<Box<str>, Arc<Message>>);

/// The result of comparing an index key with a filter.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The key matches the filter.
    Match,
    /// The next possible match is at or after this key.
    Seek(String),
    /// Neither this key nor any later one matches.
    Done,
}

impl Index {
    pub(super) fn insert(&mut self, message: Arc<Message>) {
        self.0.insert(key(&message.topic), message);
    }

    pub(super) fn remove(&mut self, topic: &TopicName) {
        self.0.remove(&key(topic));
    }

    /// Returns the next retained message that matches `filter` and passes `is_visible`, and moves the cursor
    /// `place` to it. Each topic examined decrements `budget`. The search stops when `budget` reaches zero,
    /// even if more matches remain.
    pub(super) fn next(
        &self,
        filter: &Filter,
        place: &mut RetainedPlace,
        budget: &mut usize,
        is_visible: impl Fn(&Message) -> bool,
    ) -> Option<&Arc<Message>> {
        while *budget > 0 {
            let from = place.key.as_str();
            let from = if place.is_passed { Bound::Excluded(from) } else { Bound::Included(from) };
            let (key, message) = self.0.range::<str, _>((from, Bound::Unbounded)).next()?;
            let is_found = match step(filter, key) {
                Step::Done => return None,
                Step::Seek(key) => {
                    *place = RetainedPlace { key, is_passed: false };
                    false
                }
                Step::Match => {
                    let is_found = is_visible(message);
                    place.seek(key, !is_found);
                    is_found
                }
            };
            *budget -= 1;
            if is_found {
                return Some(message);
            }
        }
        None
    }
}

fn key(topic: &TopicName) -> Box<str> {
    topic.as_str().replace('/', "\0").into()
}

/// Compares a key with a filter, level by level, to decide where the search continues.
fn step(filter: &Filter, key: &str) -> Step {
    if key.starts_with('$') && filter.begins_with_wildcard() {
        // Skip all reserved topics: `%` is the character after `$`.
        return Step::Seek("%".to_owned());
    }
    let mut levels = key.split(END);
    // `begin` is the offset of the current level. `wildcard_end` is the end of the last level that a `+`
    // matched.
    let (mut begin, mut wildcard_end) = (0, None);
    for wanted in filter.as_str().split('/') {
        if wanted == "#" {
            return Step::Match;
        }
        let Some(level) = levels.next() else {
            return Step::Seek(format!("{key}{END}{}", if wanted == "+" { "" } else { wanted }));
        };
        let end = begin + level.len();
        if wanted == "+" {
            wildcard_end = Some(end);
        } else if level < wanted {
            return Step::Seek(format!("{}{wanted}", &key[..begin]));
        } else if level > wanted {
            return skip_subtree(key, wildcard_end);
        }
        begin = end + 1;
    }
    if levels.next().is_none() { Step::Match } else { skip_subtree(key, wildcard_end) }
}

/// Skips the index keys that cannot match, by seeking to the next value at the last topic level that a `+`
/// wildcard matched. If no `+` has matched, the search is done.
fn skip_subtree(key: &str, wildcard_end: Option<usize>) -> Step {
    wildcard_end.map_or(Step::Done, |end| Step::Seek(format!("{}{AFTER_SUBTREE}", &key[..end])))
}

#[cfg(test)]
mod tests {

    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::samples;

    fn step(filter: &str, topic: &str) -> Step {
        super::step(&Filter::new(filter).unwrap(), &topic.replace('/', "\0"))
    }

    #[test]
    fn search_skips_keys_that_cannot_match() {
        let seek = |topic: &str| Step::Seek(topic.replace('/', "\0"));
        assert_eq!(step("+/heat", "a/cold"), seek("a/heat"));
        assert_eq!(step("+/heat", "a/wet"), seek("a\u{1}"));
        assert_eq!(step("+/heat", "a/heat/1"), seek("a\u{1}"));
        assert_eq!(step("+/heat", "a"), seek("a/heat"));
        assert_eq!(step("b/+/c", "a/x"), seek("b"));
        assert_eq!(step("b/+/c", "c"), Step::Done);
        assert_eq!(step("a/b", "a/b/c"), Step::Done);
        assert_eq!(step("#", "$SYS/a"), seek("%"));
        assert_eq!(step("$SYS/#", "$SYS"), Step::Match);
    }

    proptest! {
        #[test]
        fn cursor_visits_each_matching_topic_once_in_order(
            topics in prop::collection::btree_set(samples::topic(), 0..80),
            filters in prop::collection::vec(samples::filter(), 1..8),
            hidden in samples::topic(),
            looks_max in 1..9_usize,
        ) {
            let mut index = Index::default();
            for topic in &topics {
                index.insert(Arc::new(Message::new(topic.clone(), "x")));
            }
            for filter in filters {
                let (mut found, mut place) = (Vec::<TopicName>::new(), RetainedPlace::default());
                loop {
                    let mut looks = looks_max;
                    match index.next(&filter, &mut place, &mut looks, |message| message.topic != hidden) {
                        Some(message) => {
                            found.push(message.topic.clone());
                            place.pass();
                        }
                        None if looks > 0 => break,
                        None => {}
                    }
                    prop_assert!(found.len() <= topics.len());
                }
                prop_assert!(found.iter().map(key).is_sorted());
                let wanted = topics.iter().filter(|topic| **topic != hidden && filter.matches(topic));
                prop_assert_eq!(found.iter().collect::<BTreeSet<_>>(), wanted.collect(), "{}", filter);
            }
        }
    }
}
