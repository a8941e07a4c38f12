//! Maintenance requests to a worker's replica store: replica states, quarantine and verification.
//!
//! Applications that embed a worker register only the job class [`Copies`](crate::Copies), whose messages
//! cannot be extended. A maintenance request is therefore encoded as the write of a tombstone that has
//! content. No valid write looks like that, so a worker of an earlier version rejects it and changes nothing.

use bytes::Bytes;
use phalanx_base::NodeId;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, NoAnswer, ask};
use crate::entry::{Entry, What};
use crate::name::{ObjectName, SetName};
use crate::replica_set::{Orders, ReplicaState};
use crate::shard::{Part, PartOf};
use crate::timestamp::Stamp;
use crate::wire::{CopyAnswer, CopyError, CopyQuestion, EntrySent};

/// A maintenance request is wrapped in an ordinary write message. This placeholder is that message's data set
/// name and object name.
const ENVELOPE: &str = "maintenance";

/// A request to a replica store. Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Lists the replica states, [`NAMES_MAX`](crate::wire::NAMES_MAX) per page.
    States {
        /// The last shard of the previous page.
        after: Option<PartOf>,
    },
    /// Marks replicas as in sync, or as still being filled from other replicas, and persists that state.
    Mark {
        /// The name of the data set.
        set: SetName,
        /// The shards whose replicas are to be marked as in sync or as filling.
        parts: Vec<Part>,
        /// `true` marks the replicas as in sync. `false` marks them as still being filled from other
        /// replicas.
        filled: bool,
    },
    /// Starts filling a replica with data from the shard's other replicas. The store remembers the token that
    /// identifies this fill until the replica loses data or the process ends.
    BeginFill {
        /// The shard whose replica is filled.
        of: PartOf,
        /// A random number that identifies this attempt to fill the replica.
        token: u64,
    },
    /// Marks the replica as completely copied, provided that the store still remembers `token`. The store
    /// forgets the token if the replica loses data or the process ends.
    EndFill {
        /// The shard whose replica was filled.
        of: PartOf,
        /// The token that identifies this fill of the replica. It must match the token of
        /// [`BeginFill`](Self::BeginFill).
        token: u64,
    },
    /// Lists the first [`NAMES_MAX`](crate::wire::NAMES_MAX) quarantined objects of a shard.
    Damaged {
        /// The shard to inspect.
        of: PartOf,
    },
    /// Verifies the next objects of a shard, and quarantines the damaged ones.
    Verify {
        /// The shard to verify.
        of: PartOf,
        /// The position at which the previous request stopped.
        after: Option<Cursor>,
    },
    /// Accepts that the store's index is lost for good. The worker deletes the damaged index file, and the
    /// object files that no entry refers to.
    DiscardLost,
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reply {
    /// The request was carried out.
    Done,
    /// One page of replica states.
    States {
        /// The shards in order, each with its state and its number of quarantined objects.
        shards: Vec<(PartOf, ReplicaState, u64)>,
        /// The replica state of every shard that is not listed on any page of the reply.
        others: ReplicaState,
    },
    /// Whether the replica is in sync after [`Request::EndFill`].
    Filled(bool),
    /// The quarantined objects of a shard, with their entries.
    Damaged(Vec<(ObjectName, Entry)>),
    /// The result of one verification step.
    Verified(Verified),
}

/// The position in a shard at which the verification of its objects resumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub(crate) name: ObjectName,
    /// The position within the named object: the timestamp of the version being verified, and the byte offset
    /// reached. `None` if the object has been verified completely.
    pub(crate) within: Option<(Stamp, u64)>,
}

/// The result of verifying all or part of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verified {
    /// The position at which to continue; `None` at the end of the shard.
    pub next: Option<Cursor>,
    /// The number of objects checked.
    pub objects: u64,
    /// The number of bytes read.
    pub bytes: u64,
    /// The number of objects of the whole shard that are now in quarantine.
    pub damaged: u64,
}

/// Sends a request, together with the caller's time. Returns `None` if the worker's version does not know the request.
///
/// # Errors
/// [`NoAnswer`] if the worker is unreachable or its store fails.
pub async fn request(
    cluster: &dyn Cluster,
    worker: &NodeId,
    request: Request,
) -> Result<Option<Reply>, NoAnswer> {
    let message = wrap(cluster.now_ms(), &request).ok_or(NoAnswer::Unexpected)?;
    match ask(cluster, worker, message).await {
        Ok(CopyAnswer::Piece(reply)) => {
            postcard::from_bytes(&reply).map(Some).map_err(|_| NoAnswer::Unexpected)
        }
        Ok(_) => Err(NoAnswer::Unexpected),
        Err(NoAnswer::Copy(CopyError::Corrupt)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Verifies every object of one replica. Returns `None` if the worker's version cannot verify.
///
/// # Errors
/// Fails like [`request`].
pub async fn verify(
    cluster: &dyn Cluster,
    worker: &NodeId,
    shard_id: &PartOf,
) -> Result<Option<Verified>, NoAnswer> {
    let mut total = Verified::default();
    loop {
        let step = Request::Verify { of: shard_id.clone(), after: total.next.take() };
        let step = match request(cluster, worker, step).await? {
            Some(Reply::Verified(step)) => step,
            Some(_) => return Err(NoAnswer::Unexpected),
            None => return Ok(None),
        };
        let objects = total.objects.saturating_add(step.objects);
        total = Verified { objects, bytes: total.bytes.saturating_add(step.bytes), ..step };
        if total.next.is_none() {
            return Ok(Some(total));
        }
    }
}

fn wrap(now_ms: u64, request: &Request) -> Option<CopyQuestion> {
    let name = ObjectName::new(ENVELOPE).ok()?;
    let shard_id = PartOf::holding(&SetName::new(ENVELOPE).ok()?, &name);
    let entry = Entry { stamp: Stamp { ms: now_ms, lot: 0 }, what: What::Removed };
    let content = Some(Bytes::from(postcard::to_vec(request).ok()?));
    let entries = vec![EntrySent { name, entry, content, arrived: None }];
    Some(CopyQuestion::Write { of: shard_id, orders: Orders::default(), entries })
}

/// Extracts the sender's time and the maintenance request from a message, if it carries one.
pub(crate) fn unwrap(message: &CopyQuestion) -> Option<(u64, Request)> {
    let CopyQuestion::Write { entries, .. } = message else { return None };
    let [EntrySent { name, entry, content: Some(content), .. }] = entries.as_slice() else { return None };
    if entry.what != What::Removed || name.as_str() != ENVELOPE {
        return None;
    }
    Some((entry.stamp.ms, postcard::from_bytes(content).ok()?))
}
