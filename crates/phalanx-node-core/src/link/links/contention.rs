//! Rules for boots that claim the same name: how long the holder is probed, and how long a refused boot stays
//! blocked. Does no I/O.

use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_transport::{Introduction, Link};
use tokio::time::Instant;

/// How long the node that holds a name has to answer a liveness probe when an unrelated process claims the
/// same name.
pub(crate) const CONFLICT_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for probing the process that holds a node name, when a new process with that name claims to be
/// its restart. The old process is then expected to be dead, unless a running machine was cloned.
pub(super) const RESTART_PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// When two processes claim the same node name, the refused one stays blocked for this long after the other
/// was last confirmed to hold the name. This is longer than the refused process's backoff.
const BLOCK_AFTER_REFUSAL: Duration = Duration::from_secs(30);

/// How long a process that was refused for a duplicate node name stays blocked after the name's current user
/// loses its link. This gives the current user time to reconnect or restart.
pub(super) const BLOCK_AFTER_LOSS: Duration = Duration::from_secs(10);

/// The maximum number of node processes that are remembered as blocked after they were refused in a name
/// conflict.
const BLOCKED_MAX: usize = 4_096;

/// The link table's decision on whether a connecting peer may use its name.
pub(crate) enum Admission {
    /// The peer may use its name, because no linked node conflicts with it. This is also the result if the
    /// peer's handshake lacks an `Introduction`, as with old versions. In that case, the process with the
    /// later generation gets the name.
    Open,
    /// Another process already uses the peer's node name, and is connected over this link. That process must
    /// be probed, with this timeout, to see whether it is still alive.
    Probe(Link, Duration),
    /// The peer is refused. It recently lost a name conflict to another process, which has only just disconnected
    /// and may return.
    Blocked,
    /// The peer is a control node with this node's name.
    Myself,
}

/// A node process that claims a node name, with the introduction that it sent in the handshake.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub(super) boot: &'a Boot,
    pub(super) introduction: &'a Introduction,
}

/// Returns how long the process that holds a node name is given to answer a liveness probe when `newcomer`
/// claims the same name. Returns `None` if no probe is needed and the generations alone decide. That is the
/// case if both are the same process, if the newcomer sent no introduction in its handshake, or if the
/// newcomer is the holder's previous incarnation.
pub(super) fn probe_timeout(newcomer: Claim<'_>, holder: Claim<'_>) -> Option<Duration> {
    let Claim { boot, introduction } = newcomer;
    if boot == holder.boot || introduction.is_empty() || holder.introduction.previous == Some(boot.generation)
    {
        return None;
    }
    let is_restart = introduction.previous == Some(holder.boot.generation);
    Some(if is_restart { RESTART_PROBE_TIMEOUT } else { CONFLICT_PROBE_TIMEOUT })
}

/// The node processes that were refused because their name was already in use. Each stays blocked until the
/// stored time, even if the node that holds the name disconnects.
#[derive(Default)]
pub(super) struct BlockedBoots(SortedMap<NodeId, (Generation, Instant)>);

impl BlockedBoots {
    /// Returns whether the peer's process is temporarily blocked after being refused in a name conflict. The
    /// block also applies if the peer names the refused process as its previous incarnation.
    pub(super) fn has(&self, now: Instant, peer: &Boot, introduction: &Introduction) -> bool {
        self.0.get(&peer.node).is_some_and(|(refused, until)| {
            now < *until && (*refused == peer.generation || introduction.previous == Some(*refused))
        })
    }

    /// Temporarily blocks a node process that has just been refused because another process holds its name.
    pub(super) fn add(&mut self, now: Instant, refused: &Boot) {
        if self.0.len() >= BLOCKED_MAX {
            self.0.retain(|_, (_, until)| now < *until);
        }
        if self.0.len() < BLOCKED_MAX || self.0.contains_key(&refused.node) {
            self.0.insert(refused.node.clone(), (refused.generation, now + BLOCK_AFTER_REFUSAL));
        }
    }

    /// Handles the loss of the link to `peer`. If another process with the same node name was refused because
    /// `peer` held that name, the refused process stays blocked for [`BLOCK_AFTER_LOSS`] from now.
    pub(super) fn handle_lost(&mut self, now: Instant, peer: &Boot) {
        if let Some((refused, until)) = self.0.get_mut(&peer.node)
            && *refused != peer.generation
        {
            *until = now + BLOCK_AFTER_LOSS;
        }
    }
}
