//! Filter fingerprints: 64-bit hashes that control nodes exchange instead of filter strings.
//!
//! Each level of a filter is hashed with its position and the cluster's key, and the fingerprint is the sum
//! of these hashes. A topic therefore needs to be hashed only once. The fingerprint of any filter that could
//! match it is derived by subtracting the levels that wildcards cover and adding the wildcards' hashes. A
//! client cannot craft colliding filters without the key.

use std::fmt;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::filter::Filter;
use crate::topic::{LEVELS_MAX, TopicName};

/// The number of positions that a level can have in a topic filter. It is one more than `LEVELS_MAX`, because
/// widening a filter can append a `#` after the deepest level allowed.
const POSITIONS: usize = LEVELS_MAX + 1;

/// The keyed hash that identifies a filter to other nodes. Different filters collide only by chance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Fingerprint(pub(crate) u64);

/// Computes fingerprints. Nodes with the same key get the same results. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Hasher(Arc<[(u64, u64); POSITIONS]>);

/// A filter's number of levels and the positions of its wildcards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(u8, u32, bool)", into = "(u8, u32, bool)")]
pub(crate) struct Shape {
    /// A bit mask of the levels that are `+`. The lowest bit is the first level.
    plus: u32,
    /// The number of levels, not counting a trailing `#`.
    levels: u8,
    /// Whether the filter ends with `#`.
    is_open: bool,
}

/// The error for a received [`Shape`] that no valid filter could have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid filter shape: the node that sent it is faulty or hostile")]
pub(crate) struct ShapeError;

/// The shape of a topic filter (its number of levels and the positions of its wildcards), with the hashes of
/// the wildcards precomputed for topic lookups.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Probe {
    pub(crate) shape: Shape,
    /// The sum of the hashes of the wildcards (`+` and `#`) in `shape`. It is precomputed for topic lookups.
    wildcards: u64,
}

/// The hashes of a topic name's levels, which are the parts between its slashes.
#[derive(Debug)]
pub(crate) struct Levels {
    /// Prefix sums: `sums[n]` is the sum of the hashes of the first `n` levels.
    sums: [u64; POSITIONS],
    count: usize,
    is_reserved: bool,
}

impl Hasher {
    pub(crate) fn new(key: [u8; 16]) -> Self {
        let key = SipHasher13::new_with_key(&key);
        Self(Arc::new(std::array::from_fn(|position| {
            let position = position as u8;
            (key.hash(&[position, 0]), key.hash(&[position, 1]))
        })))
    }

    /// Creates a hasher that ignores level positions, so that filters such as `a/b` and `b/a` collide.
    #[cfg(test)]
    pub(crate) fn weak() -> Self {
        Self(Arc::new([(1, 2); POSITIONS]))
    }

    pub(crate) fn filter(&self, filter: &Filter) -> Fingerprint {
        self.sum(filter.as_str().split('/'))
    }

    /// Replaces everything from the first wildcard in `filter` onwards with `#`, and returns the fingerprint
    /// of the result. See [`Shape::wide`].
    pub(crate) fn wide(&self, filter: &Filter) -> Fingerprint {
        self.sum(literal_prefix(filter).chain(["#"]))
    }

    pub(crate) fn probe(&self, shape: Shape) -> Probe {
        let plus = bit_positions(shape.plus).map(|position| self.hash_level(position, "+"));
        let plus = plus.fold(0, u64::wrapping_add);
        let open = if shape.is_open { self.hash_level(usize::from(shape.levels), "#") } else { 0 };
        Probe { shape, wildcards: plus.wrapping_add(open) }
    }

    pub(crate) fn topic(&self, topic: &TopicName) -> Levels {
        let (mut sums, mut count) = ([0; POSITIONS], 0);
        let levels = topic.as_str().as_bytes().split(|byte| *byte == b'/');
        for (position, level) in levels.take(LEVELS_MAX).enumerate() {
            count = position + 1;
            sums[count] = self.hash_level(position, level).wrapping_add(sums[position]);
        }
        Levels { sums, count, is_reserved: topic.is_reserved() }
    }

    fn sum<'a>(&self, levels: impl Iterator<Item = &'a str>) -> Fingerprint {
        let numbers =
            levels.take(POSITIONS).enumerate().map(|(position, level)| self.hash_level(position, level));
        Fingerprint(numbers.fold(0, u64::wrapping_add))
    }

    fn hash_level(&self, position: usize, level: impl AsRef<[u8]>) -> u64 {
        let (first, second) = self.0[position];
        SipHasher13::new_with_keys(first, second).hash(level.as_ref())
    }
}

impl fmt::Debug for Hasher {
    /// Omits the key, which is secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hasher")
    }
}

impl Shape {
    pub(crate) fn of(filter: &Filter) -> Self {
        let mut shape = Self { plus: 0, levels: 0, is_open: false };
        for level in filter.as_str().split('/') {
            match level {
                "#" => shape.is_open = true,
                _ => {
                    shape.plus |= u32::from(level == "+") << shape.levels;
                    shape.levels += 1;
                }
            }
        }
        shape
    }

    /// Returns the shape that `filter` has after it is widened. Widening keeps the levels before the first
    /// wildcard and replaces the rest with `#`.
    pub(crate) fn wide(filter: &Filter) -> Self {
        Self { plus: 0, levels: literal_prefix(filter).count() as u8, is_open: true }
    }

    /// Returns whether filters of this shape match everything under a literal prefix: they end with `#` and
    /// have no `+`.
    pub(crate) fn is_wide(self) -> bool {
        self.is_open && self.plus == 0
    }

    /// Returns whether filters of this shape contain the `+` wildcard. Without `+`, there are only two shapes
    /// for a given number of levels: with and without `#`.
    pub(crate) fn has_plus(self) -> bool {
        self.plus != 0
    }

    fn begins_with_wildcard(self) -> bool {
        self.levels == 0 || self.plus & 1 == 1
    }
}

impl From<Shape> for (u8, u32, bool) {
    fn from(shape: Shape) -> Self {
        (shape.levels, shape.plus, shape.is_open)
    }
}

impl TryFrom<(u8, u32, bool)> for Shape {
    type Error = ShapeError;

    fn try_from((levels, plus, is_open): (u8, u32, bool)) -> Result<Self, ShapeError> {
        let is_valid =
            usize::from(levels) <= LEVELS_MAX && u64::from(plus) < 1 << levels && (levels > 0 || is_open);
        if is_valid { Ok(Self { plus, levels, is_open }) } else { Err(ShapeError) }
    }
}

impl Levels {
    /// Returns the fingerprint of the filter that matches this topic and has the same number of levels and
    /// wildcard positions as `probe`. Returns `None` if no such filter can match.
    #[inline]
    pub(crate) fn at(&self, probe: &Probe) -> Option<Fingerprint> {
        let shape = probe.shape;
        let levels = usize::from(shape.levels);
        let fits = levels == self.count || shape.is_open && levels < self.count;
        if !fits || self.is_reserved && shape.begins_with_wildcard() {
            return None;
        }
        let covered = bit_positions(shape.plus)
            .map(|position| self.sums[position + 1].wrapping_sub(self.sums[position]));
        let sum = self.sums[levels].wrapping_add(probe.wildcards);
        Some(Fingerprint(covered.fold(sum, u64::wrapping_sub)))
    }
}

/// Returns the levels of `filter` before its first wildcard.
fn literal_prefix(filter: &Filter) -> impl Iterator<Item = &str> {
    filter.as_str().split('/').take_while(|level| !matches!(*level, "+" | "#"))
}

/// Returns the positions of the set bits, lowest first.
fn bit_positions(mut bits: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = bits.trailing_zeros() as usize;
        let is_left = bits != 0;
        bits &= bits.wrapping_sub(1);
        is_left.then_some(position)
    })
}

/// A hash map keyed by fingerprints. Fingerprints are already random, so they are not hashed again.
#[expect(clippy::disallowed_types, reason = "the hasher is unseeded, so iteration order is deterministic")]
pub(crate) type FingerprintMap<K, V> = std::collections::HashMap<K, V, BuildHasherDefault<IdentityHasher>>;

/// A hasher that uses a `u64` as its own hash.
#[derive(Debug, Default)]
pub(crate) struct IdentityHasher(u64);

impl std::hash::Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = self.0.rotate_left(8) ^ number;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(text: &str) -> Filter {
        Filter::new(text).unwrap()
    }

    /// Nodes of every version must compute the same fingerprints.
    #[test]
    fn fingerprints_match_the_released_values() {
        let hasher = Hasher::new(*b"0123456789abcdef");
        let made = ["a/b", "a/+/#"].map(|text| hasher.filter(&filter(text)).0);
        assert_eq!(made, [8_020_191_037_551_754_984, 4_303_901_138_131_415_575]);
        assert_eq!(format!("{hasher:?}"), "Hasher", "the key is a secret");
    }

    #[test]
    fn shape_records_wildcard_positions() {
        let shape = |text: &str| <(u8, u32, bool)>::from(Shape::of(&filter(text)));
        assert_eq!(shape("a/+/c/+"), (4, 0b1010, false));
        assert_eq!(shape("a/#"), (1, 0, true));
        assert_eq!(shape("#"), (0, 0, true));
        let wide = |text: &str| <(u8, u32, bool)>::from(Shape::wide(&filter(text)));
        assert_eq!([wide("a/b/+/c"), wide("+"), wide("a/#")], [(2, 0, true), (0, 0, true), (1, 0, true)]);
        assert_eq!(size_of::<Shape>(), 8);
    }

    #[test]
    fn invalid_shape_is_rejected() {
        let deepest = vec!["+"; LEVELS_MAX].join("/");
        for text in ["a", "#", "+/b/#", &deepest] {
            let shape = Shape::of(&filter(text));
            let bytes = postcard::to_vec(&shape).unwrap();
            assert_eq!(postcard::from_bytes(&bytes), Ok(shape), "{text}");
        }
        for numbers in [(0, 0, false), (33, 0, true), (2, 0b100, false), (255, 0, false)] {
            let bytes = postcard::to_vec::<(u8, u32, bool)>(&numbers).unwrap();
            assert!(postcard::from_bytes::<Shape>(&bytes).is_err(), "{numbers:?}");
        }
    }

    #[test]
    fn widened_filter_of_maximum_depth_matches_its_topic() {
        let hasher = Hasher::new([1; 16]);
        let text = vec!["a"; LEVELS_MAX].join("/");
        let (filter, topic) = (filter(&text), TopicName::new(&text).unwrap());
        let probe = hasher.probe(Shape::wide(&filter));
        assert_eq!(hasher.topic(&topic).at(&probe), Some(hasher.wide(&filter)));
    }
}
