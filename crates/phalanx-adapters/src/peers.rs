//! Keeps one process for each name: a later one replaces an earlier one.

use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Generation, NodeId, Role};
use phalanx_transport::{Admit, CloseReason, Link, Refusal};

/// The open links to each peer, all to the same process. A name is free once its links are closed, so that a restarted node
/// whose clock has gone back is not locked out.
#[derive(Default)]
pub(crate) struct Peers(Mutex<SortedMap<NodeId, Vec<Link>>>);

impl Peers {
    /// Adds a link, and closes those to an earlier process. Closes `link` instead and returns false, if its own process is the
    /// earlier one. The replaced process learns the reason when it dials again.
    pub(crate) fn insert(&self, link: &Link) -> bool {
        let peer = &link.peer().boot;
        let mut peers = self.lock();
        let links = peers.entry(peer.node.clone()).or_default();
        if later_generation(links, peer).is_some() {
            link.close(CloseReason::PresumedGone);
            return false;
        }

        for replaced in links.iter().filter(|other| other.peer().boot != *peer) {
            replaced.close(CloseReason::PresumedGone);
        }
        links.push(link.clone());
        true
    }

    pub(crate) fn remove(&self, link: &Link) {
        let name = &link.peer().boot.node;
        let mut peers = self.lock();
        let Some(links) = peers.get_mut(name) else { return };

        links.retain(|other| other.id() != link.id());
        if links.is_empty() {
            peers.remove(name);
        }
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, SortedMap<NodeId, Vec<Link>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn later_generation(links: &[Link], peer: &Boot) -> Option<Generation> {
    let open = links.iter().filter(|link| !link.is_closed());
    open.map(|link| link.peer().boot.generation).find(|generation| *generation > peer.generation)
}

impl Admit for Peers {
    fn admit(&self, peer: &Boot, _: Role) -> Result<(), Refusal> {
        match self.lock().get(&peer.node).and_then(|links| later_generation(links, peer)) {
            Some(known) => Err(Refusal::Stale { known }),
            None => Ok(()),
        }
    }
}
