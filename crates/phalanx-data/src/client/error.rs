//! Why an object was not written, read or removed.

use std::fmt;

use phalanx_base::NodeId;

use crate::cluster::NoAnswer;
use crate::name::{DataNameError, ObjectName, SetName};
use crate::part::{PARTS, Part};

/// What a worker said instead of what was wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The worker.
    pub worker: NodeId,
    /// Its reason.
    pub why: String,
}

impl Refusal {
    pub(super) fn new(worker: &NodeId, why: &dyn fmt::Display) -> Self {
        Self { worker: worker.clone(), why: why.to_string() }
    }
}

impl From<(NodeId, NoAnswer)> for Refusal {
    fn from((worker, why): (NodeId, NoAnswer)) -> Self {
        Self::new(&worker, &why)
    }
}

/// The refusals in one line.
struct Listed<'r>(&'r [Refusal]);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, Refusal { worker, why }) in self.0.iter().enumerate() {
            write!(f, "{}{worker}: {why}", if number == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

/// Why something was not done with the objects of a set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DataError {
    /// The name cannot be.
    #[error(transparent)]
    Name(#[from] DataNameError),
    /// There is no such set.
    #[error(
        "there is no set {0}: make it with `phalanx data create {0}`, unless `phalanx data adopt` lists it for recovery"
    )]
    NoSet(SetName),
    /// It is not known where the set is.
    #[error("the cluster does not say where the set {set} is: {why}")]
    NotKnown {
        /// The set.
        set: SetName,
        /// Why not.
        why: String,
    },
    /// No worker keeps the part of the set yet.
    #[error("no worker keeps the set {set}: {}", no_places(*.waited_s))]
    NoPlaces {
        /// The set.
        set: SetName,
        /// How many seconds it was waited for.
        waited_s: u64,
    },
    /// A read quorum confirms that there is no such object.
    #[error("there is no object {0}")]
    NotFound(ObjectName),
    /// The replicas that answer do not have the object, but they are too few to confirm that it does not exist.
    #[error("cannot tell whether the object {name} exists: too few in-sync replicas answer ({}); retry later", Listed(.silent))]
    NotFoundYet {
        /// The object.
        name: ObjectName,
        /// The replicas that do not answer, or are still being filled.
        silent: Vec<Refusal>,
    },
    /// The object exists, but no replica delivers the bytes of the wanted version intact.
    #[error(
        "cannot read the object {name} from any replica ({}); run `phalanx doctor`, and write the object again if no replica is intact",
        Listed(.failures)
    )]
    #[non_exhaustive]
    Unreadable {
        /// The object.
        name: ObjectName,
        /// How each replica failed.
        failures: Vec<Refusal>,
    },
    /// A list may lack objects, or contain removed ones.
    #[error(
        "the list of {set} is incomplete: {} of {PARTS} shards have too few in-sync replicas ({}); retry later, or see `phalanx data show {set}`",
        .shards.len(),
        Listed(&by_worker(.shards))
    )]
    #[non_exhaustive]
    Incomplete {
        /// The set.
        set: SetName,
        /// The shards without a read quorum, each with the replicas that it lacks.
        shards: Vec<(Part, Vec<Refusal>)>,
    },
    /// The stream of an upload failed, or did not have the announced length.
    #[error("the upload's input failed, so nothing was written: {why}")]
    #[non_exhaustive]
    Input {
        /// How it failed.
        why: String,
    },
    /// Fewer disks have it than have to. What is there will spread.
    #[error("{} of {needed} disks have {name}: it counts once more of them do ({})", .kept.len(), Listed(.refused))]
    NotKept {
        /// The object.
        name: ObjectName,
        /// Which workers have it.
        kept: Vec<NodeId>,
        /// How many must.
        needed: usize,
        /// Why the others have not.
        refused: Vec<Refusal>,
    },
    /// A record cannot be written.
    #[error("the record is not written: {why}")]
    Record {
        /// Why not.
        why: String,
    },
    /// A worker does not give the object to a task.
    #[error("{worker} does not hold the object {name} for a task: {why}")]
    NotHeld {
        /// The object.
        name: ObjectName,
        /// Which worker.
        worker: NodeId,
        /// Why not.
        why: String,
    },
    /// The set was removed meanwhile, or keeps nothing so old.
    #[error("the set {0} was removed meanwhile, or keeps nothing that is so old")]
    Dead(SetName),
    /// The file that is sent has changed meanwhile.
    #[error("{0} changes while it is read: nothing of it is visible; write it again once it rests")]
    SourceChanged(String),
    /// A file of this machine cannot be read or written.
    #[error("{path}: {why}")]
    File {
        /// Which.
        path: String,
        /// What the system says.
        why: String,
    },
}

/// One reason for each worker, however many shards it concerns.
fn by_worker(shards: &[(Part, Vec<Refusal>)]) -> Vec<Refusal> {
    let mut reasons: Vec<Refusal> = shards.iter().flat_map(|(_, reasons)| reasons.clone()).collect();
    reasons.sort_by(|one, other| one.worker.cmp(&other.worker));
    reasons.dedup_by(|one, other| one.worker == other.worker);
    reasons
}

fn no_places(waited_s: u64) -> String {
    format!("for {waited_s} s no worker was found for it; `phalanx data show` says which workers it may have")
}
