//! The identifiers of calls, tasks, command streams and job classes. The first three are assigned
//! sequentially by the node where a call enters the cluster.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use phalanx_base::{Boot, Generation, NodeId};
use serde::{Deserialize, Serialize};

use crate::outcome::truncate_reason;

/// A call's identifier: the name and generation of the node where it entered the cluster, and a sequence
/// number that this node assigned.
///
/// A retry carries the same ID, so the worker can distinguish it from a new call. Because sequence numbers
/// increase, the worker can also distinguish a call that it has forgotten from one that it has never seen.
///
/// IDs are ordered by sequence number first. This usually decides a comparison at once, and orders one
/// caller's calls by age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallId {
    /// The name and generation of the node where the call entered the cluster.
    pub caller: Boot,
    /// A number that increases with each call that the caller's process makes.
    pub sequence: u64,
}

impl Ord for CallId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sequence.cmp(&other.sequence).then_with(|| self.caller.cmp(&other.caller))
    }
}

impl PartialOrd for CallId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Hashes only the sequence number, which distinguishes most calls.
impl Hash for CallId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.sequence);
    }
}

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.caller, self.sequence)
    }
}

/// The error returned when a string is not a valid call or task ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid task ID {text:?}: expected an ID such as control-1@1a2b#7, as shown in task listings")]
pub struct CallIdError {
    /// The invalid input, truncated.
    text: String,
}

impl FromStr for CallId {
    type Err = CallIdError;

    /// Parses the format that `Display` writes.
    fn from_str(text: &str) -> Result<Self, CallIdError> {
        let parsed = || {
            let (boot, sequence) = text.rsplit_once('#')?;
            let (node, generation) = boot.rsplit_once('@')?;
            let generation = Generation::from_u64(u64::from_str_radix(generation, 16).ok()?);
            let caller = Boot { node: NodeId::new(node).ok()?, generation };
            Some(Self { caller, sequence: sequence.parse().ok()? })
        };
        parsed()
            .filter(|id: &Self| id.to_string() == text)
            .ok_or_else(|| CallIdError { text: truncate_reason(text) })
    }
}

/// A task's identifier, which is the ID of the call that started it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TaskId(pub CallId);

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for TaskId {
    type Err = CallIdError;

    fn from_str(text: &str) -> Result<Self, CallIdError> {
        text.parse().map(Self)
    }
}

/// The identifier of a stream of commands to a task. The commands in one stream are numbered consecutively.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CommandStream(pub CallId);

/// The name and version that identify a job class in messages, tasks and events. Placement requirements use
/// the `Class` type of `phalanx-placement` instead.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClassId {
    /// The class's name. It is usually borrowed, so calls and lists of workers do not copy it.
    #[serde(deserialize_with = "super::class_name::deserialize")]
    pub name: Cow<'static, str>,
    /// The class's version.
    pub version: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn task_id_round_trips_through_display(node in "[a-zA-Z0-9._-]{1,64}", generation: u64, sequence: u64) {
            let node = NodeId::new(&node).unwrap();
            let task = TaskId(CallId { caller: Boot { node, generation: Generation::from_u64(generation) }, sequence });
            prop_assert_eq!(task.to_string().parse(), Ok(task));
        }

        #[test]
        fn only_canonical_task_ids_parse(text in "[a-f0-9@#+. ]{0,20}") {
            if let Ok(task) = text.parse::<TaskId>() {
                prop_assert_eq!(task.to_string(), text);
            }
        }
    }
}
