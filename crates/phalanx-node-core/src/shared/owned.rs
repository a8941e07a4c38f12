//! Divides work among the control nodes. The hash ring assigns each key to one of them, as it does workers.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_consensus::StateStatus;
use phalanx_membership::ClusterView;
use tokio::sync::watch;

use super::cluster::Ownership;
use super::sync_state::SyncState;

/// Whether a control node may act on the keys that the ring assigns to it. The variants are ordered from
/// least to most authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Authority {
    /// The node lacks a majority and owns no keys. The majority side takes them over.
    Minority,
    /// The node is syncing its metadata. It gains no keys, because it could otherwise repeat work that other
    /// nodes have already done.
    Syncing,
    /// The node has a majority, and its metadata is in sync.
    Serving,
}

/// The reason why a node may have gained or lost keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnershipChange {
    /// The ring or the liveness of a control node changed. Such changes come in bursts.
    Cluster,
    /// The sync state of this node's metadata changed, which is rare.
    Sync,
}

/// The keys of one service that this control node owns.
///
/// Ownership is not exclusive: two nodes can both own a key while their views of the cluster differ.
#[derive(Clone)]
pub struct Owned<K> {
    ownership: watch::Receiver<Ownership>,
    view: watch::Receiver<Arc<ClusterView>>,
    sync_state: watch::Receiver<SyncState>,
    state: watch::Receiver<StateStatus>,
    ring_key: fn(&K) -> NodeId,
    is_kept_while_syncing: bool,
    keys: BTreeSet<K>,
}

phalanx_base::opaque_debug!(Owned<K>);

impl<K: Ord> Owned<K> {
    pub(crate) fn new(
        ownership: watch::Receiver<Ownership>,
        view: watch::Receiver<Arc<ClusterView>>,
        sync_state: watch::Receiver<SyncState>,
        state: watch::Receiver<StateStatus>,
        ring_key: fn(&K) -> NodeId,
    ) -> Self {
        Self {
            ownership,
            view,
            sync_state,
            state,
            ring_key,
            is_kept_while_syncing: false,
            keys: BTreeSet::new(),
        }
    }

    /// Keeps the keys that the node already owns while it syncs its metadata again. By default it loses them.
    #[must_use]
    pub fn kept_while_syncing(self) -> Self {
        Self { is_kept_while_syncing: true, ..self }
    }

    /// Waits until the node may have gained or lost keys. Returns `None` once it has stopped. Cancellation
    /// safe.
    pub async fn changed(&mut self) -> Option<OwnershipChange> {
        tokio::select! {
            biased;
            changed = self.ownership.changed() => changed.ok().map(|()| OwnershipChange::Cluster),
            changed = self.sync_state.changed() => changed.ok().map(|()| OwnershipChange::Sync),
            Ok(()) = self.state.changed() => Some(OwnershipChange::Cluster),
            changed = self.view.changed() => changed.ok().map(|()| OwnershipChange::Cluster),
        }
    }

    /// Returns the node's current authority.
    pub fn authority(&self) -> Authority {
        let has_majority = self.view.borrow().majority;
        match (has_majority, self.sync_state.borrow().has_synced) {
            (false, _) => Authority::Minority,
            (true, false) => Authority::Syncing,
            (true, true) => Authority::Serving,
        }
    }

    /// Returns whether the ring assigns `key` to this node, whatever the node's authority. A node that cannot use its
    /// replica of the cluster state could record nothing, so its keys go to their standbys.
    pub fn is_assigned(&self, key: &K) -> bool {
        self.ownership.borrow().is_local(&(self.ring_key)(key), &self.state.borrow().failing)
    }

    /// Returns whether this node owns `key` now.
    pub fn owns(&self, key: &K) -> bool {
        self.allows(self.authority(), key) && self.is_assigned(key)
    }

    fn allows(&self, authority: Authority, key: &K) -> bool {
        match authority {
            Authority::Minority => false,
            Authority::Syncing => self.is_kept_while_syncing && self.keys.contains(key),
            Authority::Serving => true,
        }
    }

    /// Selects this node's share of `all` keys, and returns the keys that it has lost since the last call.
    ///
    /// `read_under` is the node's [authority](Self::authority) from before `all` was read. A list that was
    /// read during a sync may be stale, even if the sync has finished since.
    pub fn update(&mut self, read_under: Authority, all: impl IntoIterator<Item = K>) -> BTreeSet<K> {
        let authority = read_under.min(self.authority());
        let owned = all.into_iter().filter(|key| self.allows(authority, key) && self.is_assigned(key));
        let owned = owned.collect();
        let mut lost = std::mem::replace(&mut self.keys, owned);
        lost.retain(|key| !self.keys.contains(key));
        lost
    }

    /// Returns the keys that this node owned at the last [`update`](Self::update).
    pub fn keys(&self) -> &BTreeSet<K> {
        &self.keys
    }
}

/// Hashes a name to a position on the ring. Nodes of all versions must compute the same position.
pub fn hashed_key(name: &str) -> NodeId {
    let mut bits = [0; 16];
    bits.copy_from_slice(&blake3::hash(name.as_bytes()).as_bytes()[..16]);
    NodeId::from_bits(u128::from_le_bytes(bits))
}

#[cfg(test)]
mod tests {
    use test_kit::until;

    use super::*;
    use crate::testing::{control, secret, setup};

    #[tokio::test]
    async fn authority_decides_which_keys_are_gained_and_lost() {
        let node = control(setup(secret(), "c")).await;
        let (side, key) = (node.control(), hashed_key);
        until("the node owns the ring", async || side.owned(NodeId::clone).owns(&key("a"))).await;
        let (view, view_receiver) = watch::channel(side.membership.view().borrow().clone());
        let (sync_state, sync_receiver) = watch::channel(*side.metadata.sync_state().borrow());
        let mut strict = Owned::new(
            side.ownership.clone(),
            view_receiver,
            sync_receiver,
            side.state.status_changes(),
            NodeId::clone,
        );
        let mut kept = strict.clone().kept_while_syncing();
        let (none, first, both) = (BTreeSet::new(), BTreeSet::from([key("a")]), [key("a"), key("b")]);

        for owned in [&mut strict, &mut kept] {
            owned.update(Authority::Syncing, first.clone());
            assert_eq!(owned.keys(), &none, "a list from before the end of the sync gains no key");
            assert_eq!(owned.update(Authority::Serving, first.clone()), none);
            assert_eq!(owned.keys(), &first);
        }

        sync_state.send_modify(|state| state.has_synced = false);
        assert_eq!(strict.update(Authority::Serving, both.clone()), first);
        assert_eq!(kept.update(Authority::Serving, both.clone()), none);
        assert_eq!((strict.keys(), kept.keys()), (&none, &first));

        view.send_modify(|view| Arc::make_mut(view).majority = false);
        assert_eq!(kept.update(Authority::Serving, both), first);
        assert!(kept.is_assigned(&key("a")) && !kept.owns(&key("a")));
    }
}
