//! The link table, and the rules that decide which of two links to the same peer is kept.
//!
//! Two nodes that dial each other at the same time get two links. Without negotiating, both ends close the
//! link that the node with the greater ID dialled, once its work in flight has finished. While a link is
//! open, a second one from the same dialler is refused.
//!
//! A *boot* is one run of a node, identified by its name and generation. An earlier boot of a peer is refused
//! as long as this node remembers a later one, even if the later one has no link.
//!
//! Two nodes can have the same name, for example a machine and its clone. Generations cannot distinguish this
//! from a restart, but the introduction that a connecting node sends can, because it names the node's
//! previous boot. The newcomer replaces the boot that it names. It replaces any other boot only if that boot
//! fails a liveness probe (see `admission`). Older versions send no introduction, so for them the later boot
//! wins.
//!
//! A worker's claims never override a control node, because its credential is less privileged. A worker
//! cannot take the name of a control node, and loses its name to a control node that connects.
//!
//! `table` holds the links, `boots` remembers each peer's latest boot, and `contention` handles boots that
//! claim the same name.

mod boots;
mod contention;
mod table;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use phalanx_base::release::Release;
use phalanx_base::{Boot, Generation, NodeId, Role};
use phalanx_transport::{Admit, CloseReason, HandshakeError, Introduction, Link, Refusal};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, timeout};

use super::counts::LinkCounts;
pub use boots::is_implausible;
pub(crate) use contention::{Admission, CONFLICT_PROBE_TIMEOUT};
pub(crate) use table::LinkTable;

/// The number of locks that serialize link-up notifications. They are sharded by peer name, so that a flood
/// of connecting workers does not queue on one lock.
const NOTIFY_LOCKS: usize = 64;

/// The link table, shared by the tasks that dial and accept links. Each locks it only briefly. Cheap to
/// clone.
#[derive(Clone)]
pub struct SharedLinks(Arc<Shared>);

phalanx_base::opaque_debug!(SharedLinks);

struct Shared {
    table: Mutex<LinkTable>,
    /// Locks that are held while listeners are notified of a link. The hash of the peer's name selects one.
    notify_locks: [AsyncMutex<()>; NOTIFY_LOCKS],
    counts: LinkCounts,
    /// This node's role.
    role: Role,
}

impl SharedLinks {
    pub(crate) fn new(table: LinkTable, role: Role) -> Self {
        let notify_locks = std::array::from_fn(|_| AsyncMutex::default());
        Self(Arc::new(Shared { table: Mutex::new(table), notify_locks, counts: LinkCounts::default(), role }))
    }

    /// Returns a function that looks up the release of a linked peer. The function does not keep the links alive.
    pub(crate) fn release_lookup(&self) -> impl Fn(&NodeId, Generation) -> Option<Release> + use<> {
        let shared = Arc::downgrade(&self.0);
        move |peer, generation| Self(shared.upgrade()?).lock().release(peer, generation)
    }

    /// Returns a function that lists the open links to control nodes. The function does not keep the links alive.
    pub(crate) fn control_lookup(&self) -> impl Fn() -> Vec<Link> + use<> {
        let shared = Arc::downgrade(&self.0);
        move || {
            let Some(links) = shared.upgrade().map(Self) else { return Vec::new() };
            let is_control = |link: &&Link| link.peer().role == Role::Control && !link.is_closed();
            links.lock().iter().filter(is_control).cloned().collect()
        }
    }

    /// Locks the table.
    pub fn lock(&self) -> MutexGuard<'_, LinkTable> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the counters of lost links, dials and failed handshakes.
    pub(crate) fn counts(&self) -> &LinkCounts {
        &self.0.counts
    }

    /// Runs `notify` to announce `link` to the listeners, unless a newer link to the same peer has replaced
    /// it. Returns whether `notify` ran.
    ///
    /// The check ensures that the link that stays open is always announced last. Otherwise a listener could
    /// switch to the replaced link, and be left without a link when that one closes.
    pub(crate) async fn notify_if_current(&self, link: &Link, notify: impl Future<Output = ()>) -> bool {
        let name = link.peer().boot.node.as_str();
        let hash = name.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        let _guard = self.0.notify_locks[hash % NOTIFY_LOCKS].lock().await;
        let is_current = self.lock().is_current(link);
        if is_current {
            notify.await;
        }
        is_current
    }
}

impl Admit for SharedLinks {
    /// Decides whether to admit a peer. A peer is admitted for now even if another process uses its name or
    /// recently did. Resolving that name conflict takes time, so it happens after the handshake.
    fn admit_introduced(&self, peer: &Boot, role: Role, introduction: &Introduction) -> Result<(), Refusal> {
        {
            let table = self.lock();
            let has_control_name = role == Role::Worker && table.is_control(&peer.node);
            if !has_control_name && table.is_contested(Instant::now(), peer, role, introduction) {
                return Ok(());
            }
        }
        self.admit(peer, role)
    }

    /// Refuses a worker that has the name of a control node. Also refuses a peer's process if a later
    /// incarnation of that peer is already known.
    fn admit(&self, peer: &Boot, role: Role) -> Result<(), Refusal> {
        let table = self.lock();
        if role == Role::Worker && table.is_control(&peer.node) {
            return Err(Refusal::NameTaken);
        }
        match table.generation(&peer.node, role) {
            // A control node that has lost its disk may return with an earlier clock. A refusal would stop it.
            _ if self.0.role == Role::Worker => Ok(()),
            Some(known) if known > peer.generation => Err(Refusal::Stale { known }),
            _ => Ok(()),
        }
    }

    fn refused(&self, _: SocketAddr, error: &HandshakeError) {
        self.counts().note_refused(error);
    }
}

/// How long a link stays open after a new link to the same peer process replaces it. This lets work in flight
/// finish, such as a transfer that began just after two nodes dialled each other. New work uses the new link.
const REPLACED_LINK_GRACE: Duration = Duration::from_secs(60);

/// Closes a replaced link, after a grace period for its work in flight.
pub(crate) async fn retire(replaced: Link, by: Boot) {
    // The link of an earlier boot needs no grace, because its process is gone.
    if replaced.peer().boot == by && !replaced.is_closed() {
        let _ = timeout(REPLACED_LINK_GRACE, replaced.closed()).await;
    }
    replaced.close(CloseReason::Duplicate);
}
