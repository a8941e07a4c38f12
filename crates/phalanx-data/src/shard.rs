//! Shards: the slices of a set that are replicated, moved and repaired as a unit.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::name::{ObjectName, SetName};

/// The number of shards in every set.
pub const PARTS: u8 = 64;

/// A shard: one of the [`PARTS`] slices of a data set. An object name always maps to the same shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Part(u8);

impl Part {
    /// Returns the shard that an object name hashes to.
    #[must_use]
    pub fn of(name: &ObjectName) -> Self {
        Self(blake3::hash(name.as_str().as_bytes()).as_bytes()[0] % PARTS)
    }

    /// Returns all shards of a set, in order.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        (0..PARTS).map(Self)
    }

    /// Returns the shard's number, which is less than [`PARTS`].
    #[must_use]
    pub fn number(self) -> u8 {
        self.0
    }
}

impl TryFrom<u8> for Part {
    type Error = &'static str;
    fn try_from(number: u8) -> Result<Self, Self::Error> {
        if number < PARTS { Ok(Self(number)) } else { Err("shard number out of range") }
    }
}

impl From<Part> for u8 {
    fn from(shard: Part) -> Self {
        shard.0
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A shard of a specific set: the unit of which a worker holds a replica.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartOf {
    /// The set that the shard belongs to.
    pub set: SetName,
    /// The shard within the set.
    pub part: Part,
}

impl PartOf {
    /// Returns the shard of `set` that holds the named object.
    #[must_use]
    pub fn holding(set: &SetName, name: &ObjectName) -> Self {
        Self { set: set.clone(), part: Part::of(name) }
    }
}

impl fmt::Display for PartOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.set, self.part)
    }
}
