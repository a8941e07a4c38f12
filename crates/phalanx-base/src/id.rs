//! Node identity: the stable name, the current run of the node's process (a *boot*), and the fencing token
//! that a worker issues.
//!
//! A name survives restarts and a generation does not. Together they identify one boot. Placement uses only
//! names, so a restart moves nothing. State that must not survive a restart is tagged with the generation.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The RFC 4648 base32 alphabet in lower case. No two of its characters differ only by case.
const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// The short, stable name of a node: 1 to 64 characters from `a-z A-Z 0-9 . _ -`, chosen by the user or
/// generated.
///
/// Cheap to clone. Ordered by bytes, which breaks ties the same way on every node.
#[derive(Clone)]
pub struct NodeId(Arc<str>);

/// An error from parsing a [`NodeId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeIdError {
    /// The node ID is empty.
    #[error("a node id is empty: give it 1 to {} characters", NodeId::LENGTH_MAX)]
    Empty,
    /// The text has more than [`NodeId::LENGTH_MAX`] bytes.
    #[error("the node id is {length} bytes long; the limit is {}", NodeId::LENGTH_MAX)]
    TooLong {
        /// The length of the rejected ID in bytes.
        length: usize,
    },
    /// The text contains a character that is not allowed in a node ID.
    #[error("{found:?} at byte {at} of a node id: only a-z, A-Z, 0-9, '.', '_' and '-' are allowed")]
    Forbidden {
        /// The invalid character.
        found: char,
        /// The byte offset of the invalid character.
        at: usize,
    },
}

impl NodeId {
    /// The maximum length of a node ID in bytes. IDs are short because every gossip packet carries one.
    pub const LENGTH_MAX: usize = 64;

    /// Validates `name` and creates a node ID from it.
    ///
    /// # Errors
    /// Returns a [`NodeIdError`] if the name is empty, is too long or contains an invalid character.
    pub fn new(name: &str) -> Result<Self, NodeIdError> {
        if name.is_empty() {
            return Err(NodeIdError::Empty);
        }
        if name.len() > Self::LENGTH_MAX {
            return Err(NodeIdError::TooLong { length: name.len() });
        }
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match name.char_indices().find(|(_, c)| !allowed(*c)) {
            Some((at, found)) => Err(NodeIdError::Forbidden { found, at }),
            None => Ok(Self(name.into())),
        }
    }

    /// Generates a node ID by encoding 128 random bits as 26 base32 characters.
    #[must_use]
    pub fn from_bits(bits: u128) -> Self {
        let name: String =
            (0..26).map(|digit| char::from(BASE32[((bits >> (digit * 5)) & 31) as usize])).collect();
        Self(name.into())
    }

    /// Returns the node ID as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

// IDs in one table are often clones of each other, and comparing pointers is faster than comparing bytes.
impl PartialEq for NodeId {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl Eq for NodeId {}

impl Hash for NodeId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl PartialOrd for NodeId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for NodeId {
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor)
    }
}

/// A serde visitor that reads a [`NodeId`] from a borrowed string.
struct NameVisitor;

thread_local! {
    /// The node ID that this thread deserialized last. Every call and response carries an ID, usually the
    /// same one, so caching it avoids validating and copying it again.
    static LAST: RefCell<Option<NodeId>> = const { RefCell::new(None) };
}

impl Visitor<'_> for NameVisitor {
    type Value = NodeId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a node")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<NodeId, E> {
        LAST.with_borrow_mut(|last| match last {
            Some(last) if last.as_str() == name => Ok(last.clone()),
            _ => {
                let read = NodeId::new(name).map_err(E::custom)?;
                Ok(last.insert(read).clone())
            }
        })
    }
}

impl FromStr for NodeId {
    type Err = NodeIdError;
    fn from_str(name: &str) -> Result<Self, NodeIdError> {
        Self::new(name)
    }
}

impl TryFrom<String> for NodeId {
    type Error = NodeIdError;
    fn try_from(name: String) -> Result<Self, NodeIdError> {
        Self::new(&name)
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> Self {
        id.0.as_ref().to_owned()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A number that increases each time a node starts. Together with the [`NodeId`], it identifies one run of
/// the node (a *boot*).
///
/// The upper 48 bits are Unix milliseconds, or the last stored value plus one second if the clock went
/// backward. The lower 16 bits are random, so that two boots still differ if the stored value was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Generation(u64);

impl Generation {
    /// If the clock went backward across a restart, the new generation uses the previous run's start time
    /// plus this many milliseconds. A run's event numbers begin at 1,000 times its start time in
    /// milliseconds, so this step keeps the new run's event numbers above those of the previous run.
    const STEP_MS: u64 = 1_000;

    /// Returns the generation for a node that starts at `unix_ms`, given the `last` stored generation.
    #[must_use]
    pub fn next(unix_ms: u64, last: Option<Generation>, random: u16) -> Self {
        let last_ms = last.map_or(0, Generation::unix_ms);
        let ms = if last.is_none() || unix_ms > last_ms { unix_ms } else { last_ms + Self::STEP_MS };
        // A real clock cannot overflow this before the year 10889, but a peer can send any number.
        ms.checked_mul(1 << 16).map_or(Self(u64::MAX), |upper| Self(upper | u64::from(random)))
    }

    /// Returns the smallest greater generation. A node switches to it when a peer reports that it has already
    /// seen the current one.
    #[must_use]
    pub fn after(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the node's start time in milliseconds since the Unix epoch. If the clock went backward between
    /// two runs, the value is later than the real start, because each run's value must exceed that of the
    /// previous run.
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        self.0 >> 16
    }

    /// Returns the generation as an integer, for storage.
    #[must_use]
    pub fn as_u64(self) -> u64 {
        self.0
    }

    /// Restores a generation from a stored integer.
    #[must_use]
    pub fn from_u64(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// One run of a node, identified by the node's name and generation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Boot {
    /// The node's name.
    pub node: NodeId,
    /// The generation that the node took when it started.
    pub generation: Generation,
}

impl fmt::Display for Boot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.node, self.generation)
    }
}

/// A fencing token that a worker issues each time it accepts a proxy (its representative on a control node).
/// Every frame that causes work carries the token.
///
/// Only the worker issues these tokens, and it never issues the same one twice within one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Default)]
pub struct Fence(pub u64);

impl Fence {
    /// Returns the fence that a worker issues after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn generations_grow_when_the_clock_goes_back() {
        let first = Generation::next(2_000, None, 9);
        let second = Generation::next(1_000, Some(first), 0);
        assert!(
            second.unix_ms() >= first.unix_ms() + 1_000,
            "events of the first boot have numbers below the second's"
        );
        assert!(first.after() > first);
        let greatest = Generation(u64::MAX);
        assert_eq!(Generation::next(2_000, Some(greatest), 9), greatest);
    }

    #[test]
    fn errors_report_position_and_cause() {
        assert_eq!(NodeId::new("a b"), Err(NodeIdError::Forbidden { found: ' ', at: 1 }));
        assert_eq!(NodeId::new(""), Err(NodeIdError::Empty));
        assert_eq!(NodeId::new(&"x".repeat(65)), Err(NodeIdError::TooLong { length: 65 }));
    }

    proptest! {
        #[test]
        fn arbitrary_text_round_trips_or_is_rejected(text in ".{0,80}") {
            if let Ok(id) = NodeId::new(&text) {
                prop_assert_eq!(id.as_str(), text.as_str());
                prop_assert_eq!(id.to_string().parse::<NodeId>().unwrap(), id);
            }
        }

        #[test]
        fn generated_ids_are_valid_and_differ(a: u128, b: u128) {
            let (x, y) = (NodeId::from_bits(a), NodeId::from_bits(b));
            prop_assert_eq!(NodeId::new(x.as_str()).unwrap(), x.clone());
            prop_assert_eq!(a == b, x == y);
        }

        #[test]
        fn serde_and_parser_reject_the_same_input(text in ".{0,80}") {
            let bytes = postcard::to_vec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<NodeId>(&bytes).is_ok(), NodeId::new(&text).is_ok());
        }
    }
}
