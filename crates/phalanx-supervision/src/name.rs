//! Names of jobs, instances and attempts.
//!
//! The job and instance names identify an instance, and the attempt number acts as a fencing token. Together
//! they form the *tag* that a task carries on its worker, so that any later supervisor of the job can
//! identify the task in a task listing.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use phalanx_base::NodeId;
use serde::{Deserialize, Serialize};

/// The name of a job: 1 to 128 characters from `a-z A-Z 0-9 . _ - /`, unique in the cluster. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct JobName(Arc<str>);

/// The error returned when a string is not a valid [`JobName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name is empty or longer than [`JobName::LENGTH_MAX`].
    #[error("job name is {length} bytes long, but must be 1 to {} bytes", JobName::LENGTH_MAX)]
    Length {
        /// The length of the name in bytes.
        length: usize,
    },
    /// The name contains a character that is not allowed.
    #[error(
        "invalid character {found:?} at byte {at} of the job name: only a-z, A-Z, 0-9, '.', '_', '-' \
         and '/' are allowed"
    )]
    Forbidden {
        /// The first invalid character.
        found: char,
        /// The byte offset of the invalid character.
        at: usize,
    },
}

impl JobName {
    /// The maximum length of a job name in bytes. The name is part of every task's tag.
    pub const LENGTH_MAX: usize = 128;

    /// Validates `name` and creates a job name from it.
    ///
    /// # Errors
    /// Returns [`NameError`] if the name is empty, is too long or contains an invalid character.
    pub fn new(name: &str) -> Result<Self, NameError> {
        if name.is_empty() || name.len() > Self::LENGTH_MAX {
            return Err(NameError::Length { length: name.len() });
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
        match name.char_indices().find(|(_, c)| !is_allowed(*c)) {
            Some((at, found)) => Err(NameError::Forbidden { found, at }),
            None => Ok(Self(name.into())),
        }
    }

    /// Returns the job name as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for JobName {
    type Err = NameError;
    fn from_str(name: &str) -> Result<Self, NameError> {
        Self::new(name)
    }
}

impl TryFrom<String> for JobName {
    type Error = NameError;
    fn try_from(name: String) -> Result<Self, NameError> {
        Self::new(&name)
    }
}

impl From<JobName> for String {
    fn from(name: JobName) -> Self {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for JobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for JobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies an instance within its job, by index or by node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum InstanceName {
    /// The zero-based index of an instance of a job with a fixed count.
    Index(u32),
    /// An instance of a per-node job, which is named after the worker that it belongs to.
    Node(NodeId),
}

impl fmt::Display for InstanceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "[{index}]"),
            Self::Node(node) => write!(f, "[{node}]"),
        }
    }
}

/// The number of one start of an instance, on any worker. It begins at 1 and increases with each start, so
/// anything with a lower number is stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Attempt(pub u64);

impl Attempt {
    /// The number of an instance's first attempt.
    pub const FIRST: Self = Self(1);

    /// The highest attempt number that is accepted from a worker. Real attempts never come close, and
    /// accepting `u64::MAX` would leave no number for the next one.
    pub(crate) const TRUSTED_MAX: Self = Self(1 << 48);
    /// The upper limit for the attempt number that `doubled` returns.
    const DOUBLED_MAX: u64 = 1 << 32;

    /// Doubles the attempt number, up to 2^32. This skips over attempt numbers that were already used but
    /// that the supervisor has no record of.
    pub(crate) fn doubled(self) -> Self {
        Self(self.0.saturating_mul(2).min(Self::DOUBLED_MAX))
    }

    /// Returns the next attempt number.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies one attempt of one instance of a job. A task carries its tag on its worker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tag {
    /// The job that the task belongs to.
    pub job: JobName,
    /// The instance within the job.
    pub instance: InstanceName,
    /// The attempt number of the instance.
    pub attempt: Attempt,
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}#{}", self.job, self.instance, self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn name_errors_give_the_position() {
        assert_eq!(JobName::new(""), Err(NameError::Length { length: 0 }));
        assert_eq!(JobName::new("a b"), Err(NameError::Forbidden { found: ' ', at: 1 }));
        let tag = Tag {
            job: "web/front".parse().unwrap(),
            instance: InstanceName::Index(3),
            attempt: Attempt::FIRST.next(),
        };
        assert_eq!(tag.to_string(), "web/front[3]#2");
    }

    proptest! {
        #[test]
        fn serde_rejects_the_same_names_as_the_parser(text in "[a-z /]{0,9}|.{0,140}") {
            let bytes = postcard::to_vec(&text).unwrap();
            prop_assert_eq!(postcard::from_bytes::<JobName>(&bytes).ok(), text.parse().ok());
        }
    }
}
