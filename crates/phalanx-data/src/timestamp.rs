//! Timestamps, which decide between conflicting writes to a name.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The timestamp of a write. Of two conflicting writes, the later one wins on every replica.
///
/// Each write draws a random tiebreaker, so that all replicas order writes of the same millisecond
/// identically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// Milliseconds since the Unix epoch by the writer's clock, or later if the write had to supersede
    /// another.
    pub ms: u64,
    /// A random number that breaks ties within a millisecond.
    pub lot: u64,
}

impl Stamp {
    /// The timestamp that precedes every write.
    pub const ZERO: Self = Self { ms: 0, lot: 0 };

    /// Returns this timestamp, advanced if necessary so that it is at least one millisecond later than
    /// `other`.
    #[must_use]
    pub fn above(self, other: Self) -> Self {
        if phalanx_base::planted!("data-stamp-stays") {
            return self;
        }
        Self { ms: self.ms.max(other.ms.saturating_add(1)), ..self }
    }

    /// Returns the timestamp's minute since the Unix epoch. Replicas are compared minute by minute.
    #[must_use]
    pub fn minute(self) -> u64 {
        self.ms / 60_000
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.ms, self.lot)
    }
}
