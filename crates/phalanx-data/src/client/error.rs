//! Errors from writing, reading or removing objects.

use std::fmt;

use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;

use crate::cluster::NoAnswer;
use crate::name::{DataNameError, ObjectName, SetName};
use crate::shard::{PARTS, Part};

/// The failure of a request at one worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The worker at which the request failed.
    pub worker: NodeId,
    /// The reason for the failure.
    pub why: String,
}

impl Refusal {
    /// Returns whether the worker refused an upload for lack of space.
    #[doc(hidden)]
    #[must_use]
    pub fn is_full(&self) -> bool {
        crate::compat::is_full(&self.why)
    }

    pub(super) fn new(worker: &NodeId, why: &dyn fmt::Display) -> Self {
        Self { worker: worker.clone(), why: why.to_string() }
    }
}

impl From<(NodeId, NoAnswer)> for Refusal {
    fn from((worker, why): (NodeId, NoAnswer)) -> Self {
        Self::new(&worker, &why)
    }
}

/// Formats a list of worker failures on one line.
struct FailureList<'r>(&'r [Refusal]);

impl fmt::Display for FailureList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, Refusal { worker, why }) in self.0.iter().enumerate() {
            write!(f, "{}{worker}: {why}", if number == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

/// An error from an operation on a set's objects or records.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DataError {
    /// The set name or object name is invalid.
    #[error(transparent)]
    Name(#[from] DataNameError),
    /// The set does not exist.
    #[error(
        "there is no set {0}: create it with `phalanx data create {0}`, unless `phalanx data adopt` \
         lists it for recovery"
    )]
    NoSet(SetName),
    /// The set's metadata could not be fetched from a control node.
    #[error("cannot look up the set {set}: {why}")]
    NotKnown {
        /// The name of the set.
        set: SetName,
        /// The reason why the lookup failed.
        why: String,
    },
    /// A shard of the set has not been assigned to any worker yet.
    #[error("no worker stores the set {set}: {}", no_placement_hint(*.waited_s))]
    NoPlaces {
        /// The name of the set.
        set: SetName,
        /// How long the client waited for the data set's replicas to be assigned to workers, in seconds.
        waited_s: u64,
    },
    /// A read quorum confirms that there is no such object.
    #[error("there is no object \"{0}\"")]
    NotFound(ObjectName),
    /// The replicas that answer do not have the object, but they are too few to confirm that it does not exist.
    #[error("cannot tell whether the object {name} exists: too few in-sync replicas answer ({}); retry later", FailureList(.silent))]
    NotFoundYet {
        /// The name of the object.
        name: ObjectName,
        /// The replicas that do not answer, or are still being filled.
        silent: Vec<Refusal>,
    },
    /// The object exists, but no replica delivers the bytes of the wanted version intact.
    #[error(
        "cannot read the object {name} from any replica ({}); run `phalanx doctor`, and write the object again if no replica is intact",
        FailureList(.failures)
    )]
    #[non_exhaustive]
    Unreadable {
        /// The name of the object.
        name: ObjectName,
        /// How each replica failed.
        failures: Vec<Refusal>,
    },
    /// Some shards have too few in-sync replicas, so the list of objects might lack some objects or include
    /// removed ones.
    #[error(
        "the list of {set} is incomplete: {} of {PARTS} shards have too few in-sync replicas ({}); retry later, or see `phalanx data show {set}`",
        .shards.len(),
        FailureList(&by_worker(.shards))
    )]
    #[non_exhaustive]
    Incomplete {
        /// The name of the set.
        set: SetName,
        /// The shards without a read quorum, each with the replicas that it lacks.
        shards: Vec<(Part, Vec<Refusal>)>,
    },
    /// The stream of an upload failed, or did not have the announced length.
    #[error("the upload's input failed, so nothing was written: {why}")]
    #[non_exhaustive]
    Input {
        /// The reason why the stream failed.
        why: String,
    },
    /// Too few replicas acknowledged the write. If any replica stored it, repair will still copy it to the
    /// others.
    #[error("the write of {name} reached only {} of {needed} required replicas, but may still take effect ({})", .kept.len(), FailureList(.refused))]
    NotKept {
        /// The name of the object.
        name: ObjectName,
        /// The workers that stored the write.
        kept: Vec<NodeId>,
        /// The number of replicas that must store a write before it is acknowledged.
        needed: usize,
        /// The reason why each other worker did not store the write.
        refused: Vec<Refusal>,
    },
    /// A record could not be encoded, is too large, or was still queued when the node stopped.
    #[error("cannot write the record: {why}")]
    Record {
        /// The reason why the write failed.
        why: String,
    },
    /// A worker could not pin the object as a task's input.
    #[error("cannot pin the object {name} for a task on {worker}: {why}")]
    NotHeld {
        /// The name of the object.
        name: ObjectName,
        /// The worker that was asked to pin the object.
        worker: NodeId,
        /// The reason why pinning failed.
        why: String,
    },
    /// The set was removed during the write, or the write is older than the set's retention period.
    #[error(
        "the set {0} was removed during the write, or the write is older than the set's retention period"
    )]
    Dead(SetName),
    /// The source file changed during the upload.
    #[error(
        "{0} changed during the upload, so nothing was written: retry when the file has stopped changing"
    )]
    SourceChanged(String),
    /// A local file cannot be read or written.
    #[error("{path}: {why}")]
    File {
        /// The path of the file.
        path: String,
        /// The operating system's error message.
        why: String,
    },
}

/// Collects one failure per worker, however many shards the worker affects.
fn by_worker(shards: &[(Part, Vec<Refusal>)]) -> Vec<Refusal> {
    let mut reasons: Vec<Refusal> = shards.iter().flat_map(|(_, reasons)| reasons.clone()).collect();
    reasons.shared_sort_by(|one, other| one.worker.cmp(&other.worker));
    reasons.dedup_by(|one, other| one.worker == other.worker);
    reasons
}

fn no_placement_hint(waited_s: u64) -> String {
    format!("none was assigned within {waited_s} s; `phalanx data show` shows which workers are allowed")
}
