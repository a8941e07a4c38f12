//! Session backups: mirrors of other nodes' wills and persistent subscriptions, for use if those nodes fail.
//!
//! Each such client has one *backup node*, chosen among the live nodes by hashing its client ID. When a node
//! has been dead for the grace period, the backup nodes publish its clients' wills and restore their
//! sessions, which then queue new messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::telling::News;
use super::unpacking::Scope;
use super::wire::{Item, Question, Ward};
use crate::clients::Clients;

/// How long the clients of a dead node have to reconnect elsewhere before their wills are published.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// The maximum number of sessions that a node mirrors for others. Further ones are not mirrored.
const WARDS_MAX: usize = 1_000_000;

/// The maximum number of sessions that a stopping node hands over in one request.
const FETCHED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(in crate::clients) struct Guarding {
    /// The pending updates for each backup node of this node's clients.
    pub(super) news: BTreeMap<NodeId, News>,
    /// The mirrors of other nodes' sessions by client ID, each with the node that holds the session.
    wards: BTreeMap<String, (Boot, Vec<Item>)>,
    /// The dead nodes, each with the time at which its sessions are restored here.
    lost: BTreeMap<Boot, Instant>,
}

/// Chooses a client's backup node by rendezvous hashing, so that the choice changes only when nodes join or
/// leave.
pub(super) fn guard_of<'a>(client: &str, nodes: impl Iterator<Item = &'a NodeId>) -> Option<&'a NodeId> {
    // FNV-1a is sufficient: a client gains nothing by influencing the choice.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let of_client = client.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
    nodes.max_by_key(|node| node.as_str().bytes().fold(of_client, mix).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

impl Guarding {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.lost.values().min().copied()
    }

    /// Returns the node that holds a client's session, according to this node's mirror.
    pub(super) fn holder(&self, client: &str) -> Option<&Boot> {
        self.wards.get(client).map(|(holder, _)| holder)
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
    pub(super) fn choose_guards(&mut self, now: Now, before: &BTreeMap<Boot, bool>, has_majority: bool) {
        let all: Vec<SubscriberId> = self.shelf.after(None).map(|client| client.who).collect();
        // A node that has restarted has lost its mirrors.
        let stayed = self.moving.peers.keys().filter(|boot| before.contains_key(boot));
        let stayed: BTreeSet<NodeId> = stayed.map(|boot| boot.node.clone()).collect();
        self.moving.guarding.news.retain(|node, _| stayed.contains(node));
        for who in all {
            let Some(client) = self.shelf.get_mut(who) else { continue };
            let nodes = self.moving.peers.iter().filter(|(_, is_able)| **is_able).map(|(boot, _)| &boot.node);
            let is_lost = client.guard.as_ref().is_some_and(|guard| !stayed.contains(guard));
            if is_lost {
                client.guard = None;
            }
            if is_lost || client.guard.as_ref() != guard_of(&client.id, nodes) {
                self.tell_guard(who);
            }
        }
        let (peers, guarding) = (&self.moving.peers, &mut self.moving.guarding);
        guarding.lost.retain(|boot, _| has_majority && !peers.contains_key(boot));
        if has_majority {
            let holders: BTreeSet<&Boot> = guarding.wards.values().map(|(holder, _)| holder).collect();
            for holder in holders.into_iter().filter(|holder| !peers.contains_key(holder)) {
                guarding.lost.entry(holder.clone()).or_insert(now.at + GRACE);
            }
        }
    }

    /// Applies the mirror updates from `holder`. Returns the clients that last connected to `holder` but also
    /// have a session on another node, each with that node.
    pub(super) fn guard(
        &mut self,
        now: Now,
        holder: &Boot,
        wards: Vec<Ward>,
        gone: &[String],
    ) -> Vec<(String, NodeId)> {
        let mut elsewhere = Vec::new();
        for client in gone {
            let known = &mut self.moving.guarding.wards;
            if known.get(client).is_some_and(|(of, _)| of == holder) {
                known.remove(client);
            }
        }
        for Ward { client, goes_on, items } in wards {
            // After a network partition, two nodes may hold the session. The one that the client connected to
            // last takes the other's queued messages.
            match (self.other_holder(holder, &client), items.first().and_then(Item::unix_ms)) {
                (Some((other, since)), Some(unix_ms)) if since > unix_ms => {
                    if self.moving.me.as_ref().is_some_and(|me| me.node == other) {
                        self.fetch(now, &client, holder.node.clone());
                    } else {
                        let question = Question::Fetch { holder: holder.clone(), clients: vec![client] };
                        self.moving.ask(other, question);
                    }
                    continue;
                }
                (Some((other, _)), Some(_)) => elsewhere.push((client.clone(), other)),
                _ => {}
            }
            let known = &mut self.moving.guarding.wards;
            let has_room = known.len() < WARDS_MAX || known.contains_key(&client);
            match known.get_mut(&client) {
                Some((of, before)) if goes_on && of == holder => before.extend(items),
                _ if has_room => drop(known.insert(client, (holder.clone(), items))),
                _ => {}
            }
        }
        elsewhere
    }

    /// Returns a live node other than `holder` that also holds the client's session, and when the client last
    /// connected there.
    fn other_holder(&self, holder: &Boot, client: &str) -> Option<(NodeId, u64)> {
        let here = self.shelf.find(client).and_then(|who| self.shelf.get(who));
        if let Some(here) = here.filter(|here| here.leaving.is_none() && here.gate.is_none()) {
            return Some((self.moving.me.as_ref()?.node.clone(), here.since_unix_ms));
        }
        let (other, items) = self.moving.guarding.wards.get(client)?;
        let is_other = other != holder && self.moving.peers.contains_key(other);
        is_other.then_some((other.node.clone(), items.first()?.unix_ms()?))
    }

    /// Restores a persistent session from this node's mirror, if there is one, for a client that has
    /// reconnected.
    pub(in crate::clients) fn open_ward(&mut self, now: Now, exchange: &mut Exchange, client: &str) {
        let Some((_, items)) = self.moving.guarding.wards.remove(client) else { return };
        let is_lasting = matches!(items.first(), Some(Item::Session { expiry, .. }) if *expiry > 0);
        // The client has reconnected, so its will is discarded.
        let items = items.into_iter().filter(|item| !matches!(item, Item::Will { .. })).collect();
        if is_lasting {
            self.unpack(now, exchange, None, client, Scope::Whole, items);
            self.counted.reopened += 1;
        }
    }

    /// Restores the mirrored sessions of nodes whose grace period has ended, and publishes their wills when
    /// due.
    pub(in crate::clients) fn open_lost(&mut self, now: Now, exchange: &mut Exchange) {
        let due = |guarding: &Guarding| {
            guarding.lost.iter().find(|(_, at)| **at <= now.at).map(|(boot, _)| boot.clone())
        };
        while let Some(boot) = due(&self.moving.guarding) {
            self.moving.guarding.lost.remove(&boot);
            let lost = self.moving.guarding.wards.extract_if(.., |_, (holder, _)| *holder == boot);
            for (client, (_, items)) in lost.collect::<Vec<_>>() {
                if self.shelf.find(&client).is_some() || self.arrival_mut(&client).is_some() {
                    continue;
                }
                let (who, _) = self.unpack(now, exchange, None, &client, Scope::Whole, items);
                self.counted.reopened += 1;
                if let Some(who) = who {
                    self.rest(now, exchange, who, GRACE);
                }
            }
        }
    }

    /// Drops the mirror of a client that has connected to this node.
    pub(in crate::clients) fn forget_ward(&mut self, client: &str) {
        self.moving.guarding.wards.remove(client);
    }

    /// Returns whether there is another live node that can take over sessions.
    pub(in crate::clients) fn has_others(&self) -> bool {
        self.moving.able().next().is_some()
    }

    /// Asks `node` to fetch the sessions of `clients`, because this node is shutting down.
    pub(in crate::clients) fn ask_to_fetch(&mut self, node: &NodeId, clients: &[String]) {
        let Some(holder) = self.moving.me.clone() else { return };
        for some in clients.chunks(FETCHED_MAX) {
            let question = Question::Fetch { holder: holder.clone(), clients: some.to_vec() };
            self.moving.ask(node.clone(), question);
        }
    }
}
