//! Session backups: mirrors of other nodes' wills and persistent subscriptions, for use if those nodes fail.
//!
//! Each such client has one *backup node*, chosen among the live nodes by hashing its client ID. When a node
//! has been dead for the grace period, the backup nodes publish its clients' wills and restore their
//! sessions, which then queue new messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::mirror::MirrorUpdates;
use super::restore::Scope;
use super::wire::{Item, Request, SessionMirror};
use crate::clients::Clients;

/// How long the clients of a dead node have to reconnect elsewhere before their wills are published.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// The maximum number of sessions that a node mirrors for others. Further ones are not mirrored.
const MIRRORS_MAX: usize = 1_000_000;

/// The maximum number of sessions that a stopping node hands over in one request.
const FETCHED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(in crate::clients) struct Backups {
    /// The pending updates for each backup node of this node's clients.
    pub(super) updates: BTreeMap<NodeId, MirrorUpdates>,
    /// The mirrors of other nodes' sessions by client ID, each with the node that holds the session.
    mirrors: BTreeMap<String, (Boot, Vec<Item>)>,
    /// The dead nodes, each with the time at which its sessions are restored here.
    lost: BTreeMap<Boot, Instant>,
}

/// Chooses a client's backup node by rendezvous hashing, so that the choice changes only when nodes join or
/// leave.
pub(super) fn choose_backup<'a>(client: &str, nodes: impl Iterator<Item = &'a NodeId>) -> Option<&'a NodeId> {
    // FNV-1a is sufficient: a client gains nothing by influencing the choice.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let client_hash = client.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
    nodes.max_by_key(|node| node.as_str().bytes().fold(client_hash, mix).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

impl Backups {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.lost.values().min().copied()
    }

    /// Returns the node that holds a client's session, according to this node's mirror.
    pub(super) fn holder(&self, client: &str) -> Option<&Boot> {
        self.mirrors.get(client).map(|(holder, _)| holder)
    }
}

impl Item {
    /// Returns when the client last connected, if this is the `Session` item.
    fn unix_ms(&self) -> Option<u64> {
        if let Self::Session { unix_ms, .. } = self { Some(*unix_ms) } else { None }
    }
}

impl Clients {
    /// Reassigns backup nodes after a membership change, and starts the grace period of dead nodes.
    pub(super) fn reassign_backups(&mut self, now: Now, before: &BTreeMap<Boot, bool>, has_majority: bool) {
        let all: Vec<SubscriberId> = self.registry.after(None).map(|client| client.subscriber).collect();
        // A node that has restarted has lost its mirrors.
        let stayed = self.migrations.peers.keys().filter(|boot| before.contains_key(boot));
        let stayed: BTreeSet<NodeId> = stayed.map(|boot| boot.node.clone()).collect();
        self.migrations.backups.updates.retain(|node, _| stayed.contains(node));
        for subscriber in all {
            let Some(client) = self.registry.get_mut(subscriber) else { continue };
            let nodes = self
                .migrations
                .peers
                .iter()
                .filter(|(_, is_supported)| **is_supported)
                .map(|(boot, _)| &boot.node);
            let is_lost = client.backup.as_ref().is_some_and(|backup| !stayed.contains(backup));
            if is_lost {
                client.backup = None;
            }
            if is_lost || client.backup.as_ref() != choose_backup(&client.id, nodes) {
                self.schedule_mirror(subscriber);
            }
        }
        let (peers, backups) = (&self.migrations.peers, &mut self.migrations.backups);
        backups.lost.retain(|boot, _| has_majority && !peers.contains_key(boot));
        if has_majority {
            let holders: BTreeSet<&Boot> = backups.mirrors.values().map(|(holder, _)| holder).collect();
            for holder in holders.into_iter().filter(|holder| !peers.contains_key(holder)) {
                backups.lost.entry(holder.clone()).or_insert(now.at + GRACE);
            }
        }
    }

    /// Applies the mirror updates from `holder`. Returns the clients that last connected to `holder` but also
    /// have a session on another node, each with that node.
    pub(super) fn apply_mirrors(
        &mut self,
        now: Now,
        holder: &Boot,
        mirrors: Vec<SessionMirror>,
        gone: &[String],
    ) -> Vec<(String, NodeId)> {
        let mut elsewhere = Vec::new();
        for client in gone {
            let known = &mut self.migrations.backups.mirrors;
            if known.get(client).is_some_and(|(mirror_holder, _)| mirror_holder == holder) {
                known.remove(client);
            }
        }
        for SessionMirror { client, is_continuation, items } in mirrors {
            // After a network partition, two nodes may hold the session. The one that the client connected to
            // last takes the other's queued messages.
            match (self.other_holder(holder, &client), items.first().and_then(Item::unix_ms)) {
                (Some((other, since)), Some(unix_ms)) if since > unix_ms => {
                    if self.migrations.me.as_ref().is_some_and(|me| me.node == other) {
                        self.fetch(now, &client, holder.node.clone());
                    } else {
                        let request = Request::Fetch { holder: holder.clone(), clients: vec![client] };
                        self.migrations.send_request(other, request);
                    }
                    continue;
                }
                (Some((other, _)), Some(_)) => elsewhere.push((client.clone(), other)),
                _ => {}
            }
            let known = &mut self.migrations.backups.mirrors;
            let has_capacity = known.len() < MIRRORS_MAX || known.contains_key(&client);
            match known.get_mut(&client) {
                Some((mirror_holder, before)) if is_continuation && mirror_holder == holder => {
                    before.extend(items)
                }
                _ if has_capacity => drop(known.insert(client, (holder.clone(), items))),
                _ => {}
            }
        }
        elsewhere
    }

    /// Returns a live node other than `holder` that also holds the client's session, and when the client last
    /// connected there.
    fn other_holder(&self, holder: &Boot, client: &str) -> Option<(NodeId, u64)> {
        let here = self.registry.find(client).and_then(|subscriber| self.registry.get(subscriber));
        if let Some(here) = here.filter(|here| here.outbound.is_none() && here.gate.is_none()) {
            return Some((self.migrations.me.as_ref()?.node.clone(), here.since_unix_ms));
        }
        let (other, items) = self.migrations.backups.mirrors.get(client)?;
        let is_other = other != holder && self.migrations.peers.contains_key(other);
        is_other.then_some((other.node.clone(), items.first()?.unix_ms()?))
    }

    /// Restores a persistent session from this node's mirror, if there is one, for a client that has
    /// reconnected.
    pub(in crate::clients) fn restore_mirror(&mut self, now: Now, exchange: &mut Exchange, client: &str) {
        let Some((_, items)) = self.migrations.backups.mirrors.remove(client) else { return };
        let is_persistent = matches!(items.first(), Some(Item::Session { expiry, .. }) if *expiry > 0);
        // The client has reconnected, so its will is discarded.
        let items = items.into_iter().filter(|item| !matches!(item, Item::Will { .. })).collect();
        if is_persistent {
            self.restore_items(now, exchange, None, client, Scope::All, items);
            self.counters.reopened += 1;
        }
    }

    /// Restores the mirrored sessions of nodes whose grace period has ended, and publishes their wills when
    /// due.
    pub(in crate::clients) fn fail_over_sessions(&mut self, now: Now, exchange: &mut Exchange) {
        let due = |backups: &Backups| {
            backups.lost.iter().find(|(_, at)| **at <= now.at).map(|(boot, _)| boot.clone())
        };
        while let Some(boot) = due(&self.migrations.backups) {
            self.migrations.backups.lost.remove(&boot);
            let lost = self.migrations.backups.mirrors.extract_if(.., |_, (holder, _)| *holder == boot);
            for (client, (_, items)) in lost.collect::<Vec<_>>() {
                if self.registry.find(&client).is_some() || self.arrival_mut(&client).is_some() {
                    continue;
                }
                let (subscriber, _) = self.restore_items(now, exchange, None, &client, Scope::All, items);
                self.counters.reopened += 1;
                if let Some(subscriber) = subscriber {
                    self.start_offline_timers(now, exchange, subscriber, GRACE);
                }
            }
        }
    }

    /// Drops the mirror of a client that has connected to this node.
    pub(in crate::clients) fn remove_mirror(&mut self, client: &str) {
        self.migrations.backups.mirrors.remove(client);
    }

    /// Returns whether there is another live node that can take over sessions.
    pub(in crate::clients) fn has_capable_peers(&self) -> bool {
        self.migrations.capable_peers().next().is_some()
    }

    /// Asks `node` to fetch the sessions of `clients`, because this node is shutting down.
    pub(in crate::clients) fn request_fetch(&mut self, node: &NodeId, clients: &[String]) {
        let Some(holder) = self.migrations.me.clone() else { return };
        for batch in clients.chunks(FETCHED_MAX) {
            let request = Request::Fetch { holder: holder.clone(), clients: batch.to_vec() };
            self.migrations.send_request(node.clone(), request);
        }
    }
}
