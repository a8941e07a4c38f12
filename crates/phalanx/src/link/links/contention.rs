//! Rules for boots that claim the same name: how long the holder is probed, and how long a refused boot stays
//! blocked. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_base::{Boot, Generation, NodeId};
use phalanx_transport::{Introduction, Link};
use tokio::time::Instant;

/// How long the holder of a name may take to respond to a liveness probe when an unrelated boot claims the
/// name.
pub(crate) const CONFLICT_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The probe timeout when the newcomer names the holder as its previous boot. The holder is then dead, unless
/// a running machine was cloned.
pub(super) const RESTART_PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a refused boot stays blocked after the holder of its name was last confirmed. This is longer than
/// the refused node's backoff.
const BLOCK_AFTER_REFUSAL: Duration = Duration::from_secs(30);

/// How long a refused boot stays blocked after the holder of its name loses its link, so that the holder can
/// reconnect or restart.
pub(super) const BLOCK_AFTER_LOSS: Duration = Duration::from_secs(10);

/// The maximum number of blocked boots.
const BLOCKED_MAX: usize = 4_096;

/// The link table's decision on whether a connecting peer may use its name.
pub(crate) enum Admission {
    /// No linked node contests the name. This includes a peer without an introduction, for which the later
    /// boot wins.
    Open,
    /// Another boot holds the name on this link, and must be probed with this timeout.
    Probe(Link, Duration),
    /// The peer was recently refused in favour of another boot, which has only just disconnected.
    Blocked,
    /// The peer is a control node with this node's name.
    Myself,
}

/// A boot that claims a name, with the introduction that it sent.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub(super) boot: &'a Boot,
    pub(super) introduction: &'a Introduction,
}

/// Returns how long the holder of a name may take to respond to a probe when `newcomer` claims the name.
/// Returns `None` if generations alone decide. That is the case if both are the same boot, if the newcomer
/// sent no introduction, or if the newcomer is the holder's previous boot.
pub(super) fn probe_timeout(newcomer: Claim<'_>, holder: Claim<'_>) -> Option<Duration> {
    let Claim { boot, introduction } = newcomer;
    if boot == holder.boot || introduction.is_empty() || holder.introduction.previous == Some(boot.generation)
    {
        return None;
    }
    let is_restart = introduction.previous == Some(holder.boot.generation);
    Some(if is_restart { RESTART_PROBE_TIMEOUT } else { CONFLICT_PROBE_TIMEOUT })
}

/// The boots that were refused because of a name conflict, each with the time until which it stays blocked
/// even if the holder disconnects.
#[derive(Default)]
pub(super) struct BlockedBoots(BTreeMap<NodeId, (Generation, Instant)>);

impl BlockedBoots {
    /// Whether a peer's boot, or its previous boot, is blocked.
    pub(super) fn has(&self, now: Instant, peer: &Boot, introduction: &Introduction) -> bool {
        self.0.get(&peer.node).is_some_and(|(refused, until)| {
            now < *until && (*refused == peer.generation || introduction.previous == Some(*refused))
        })
    }

    /// Blocks a boot that has just been refused.
    pub(super) fn add(&mut self, now: Instant, refused: &Boot) {
        if self.0.len() >= BLOCKED_MAX {
            self.0.retain(|_, (_, until)| now < *until);
        }
        if self.0.len() < BLOCKED_MAX || self.0.contains_key(&refused.node) {
            self.0.insert(refused.node.clone(), (refused.generation, now + BLOCK_AFTER_REFUSAL));
        }
    }

    /// Handles a peer's lost link. If another boot was refused in its favour, that one stays blocked for
    /// [`BLOCK_AFTER_LOSS`].
    pub(super) fn handle_lost(&mut self, now: Instant, peer: &Boot) {
        if let Some((refused, until)) = self.0.get_mut(&peer.node)
            && *refused != peer.generation
        {
            *until = now + BLOCK_AFTER_LOSS;
        }
    }
}
