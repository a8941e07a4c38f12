//! Strategies for test topics and filters. The alphabet is small so that they often match.

use std::time::Instant;

use proptest::prelude::*;

use crate::filter::Filter;
use crate::now::Now;
use crate::topic::TopicName;

/// Generates topics of up to four levels, including empty and reserved ones.
pub(crate) fn topic() -> impl Strategy<Value = TopicName> {
    let level = prop::sample::select(vec!["a", "b", "", "$", "$a"]);
    let texts = prop::collection::vec(level, 1..5).prop_map(|levels| levels.join("/"));
    texts.prop_filter_map("a topic must not be empty", |text| TopicName::new(&text).ok())
}

/// Generates filters of up to five levels.
pub(crate) fn filter() -> impl Strategy<Value = Filter> {
    let level = prop::sample::select(vec!["a", "b", "", "$", "$a", "+", "+", "+"]);
    let texts = (prop::collection::vec(level, 0..5), any::<bool>()).prop_map(|(mut levels, is_open)| {
        levels.extend(is_open.then_some("#"));
        levels.join("/")
    });
    texts.prop_filter_map("a filter must not be empty", |text| Filter::new(&text).ok())
}

/// Returns the start time of a test.
#[allow(clippy::disallowed_methods, reason = "a manual clock has to begin somewhere")]
pub(crate) fn now() -> Now {
    Now { at: Instant::now(), unix_ms: 1_700_000_000_000 }
}
