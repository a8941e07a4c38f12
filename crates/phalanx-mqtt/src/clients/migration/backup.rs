//! Session backups: mirrors of other nodes' wills and persistent subscriptions, for use if those nodes fail.
//!
//! Each such client has one *backup node*, chosen among the live nodes by hashing its client ID. When a node
//! has been dead for the grace period, the backup nodes publish its clients' wills and restore their
//! sessions, which then queue new messages.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::pages::size;
use super::transfer::Scope;
use super::wire::{Item, Reply, Request, SessionMirror};
use crate::clients::client::Client;
use crate::clients::{Clients, ConnectionId, Output};

/// How long the clients of a dead node have to reconnect elsewhere before their wills are published.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// The maximum number of sessions that a node mirrors for others. Further ones are not mirrored.
const MIRRORS_MAX: usize = 1_000_000;

/// The maximum number of sessions that a stopping node hands over in one request.
const FETCHED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(in crate::clients) struct Backups {
    /// The session updates that are waiting to be sent, by backup node. A backup node keeps a copy of the
    /// sessions of this node's MQTT clients.
    pub(super) updates: SortedMap<NodeId, MirrorUpdates>,
    /// The backup copies of MQTT sessions that other nodes hold, by client ID. Each copy comes with the node
    /// that holds the session.
    mirrors: SortedMap<String, (Boot, Vec<Item>)>,
    /// The dead control nodes, each with the time at which this node restores their MQTT sessions from its
    /// backups.
    lost: SortedMap<Boot, Instant>,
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

/// When a session's client last connected, and whether it still is connected. Of two copies of a session, the
/// greater one survives. A copy that was restored from a backup has the same time as the original.
type Recency = (u64, bool);

impl Item {
    /// Returns the recency of the session, if this is its `Session` item.
    fn recency(&self) -> Option<Recency> {
        if let Self::Session { unix_ms, left, .. } = self { Some((*unix_ms, left.is_none())) } else { None }
    }
}

impl Clients {
    /// Reassigns the backup node of each MQTT session after a membership change. If this node has a majority,
    /// also starts a grace period for each dead node whose sessions it backs up.
    pub(super) fn reassign_backups(&mut self, now: Now, before: &SortedMap<Boot, bool>, has_majority: bool) {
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
            let holders: SortedSet<&Boot> = backups.mirrors.values().map(|(holder, _)| holder).collect();
            for holder in holders.into_iter().filter(|holder| !peers.contains_key(holder)) {
                backups.lost.entry(holder.clone()).or_insert(now.at + GRACE);
            }
        }
    }

    /// Updates this node's backup copies (mirrors) of the MQTT sessions that the node `holder` holds. Returns
    /// the clients that last connected to `holder` but also have a session on another node. Each client is
    /// paired with that other node.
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
            match (self.other_holder(holder, &client), items.first().and_then(Item::recency)) {
                (Some((other, others)), Some(holders)) if others > holders => {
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

    /// Looks for a live node other than `holder` that also has the client's session. Returns that node and
    /// the recency of its copy.
    fn other_holder(&self, holder: &Boot, client: &str) -> Option<(NodeId, Recency)> {
        let here = self.registry.find(client).and_then(|subscriber| self.registry.get(subscriber));
        if let Some(here) = here.filter(|here| here.outbound.is_none() && here.gate.is_none()) {
            let recency = (here.since_unix_ms, here.connection.is_some());
            return Some((self.migrations.me.as_ref()?.node.clone(), recency));
        }
        let (other, items) = self.migrations.backups.mirrors.get(client)?;
        let is_other = other != holder && self.migrations.peers.contains_key(other);
        is_other.then_some((other.node.clone(), items.first()?.recency()?))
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
            let lost = self.migrations.backups.mirrors.extract_if(|_, (holder, _)| *holder == boot);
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

    /// Drops this node's backup copy of a client's session, because the client has now connected to this
    /// node.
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

// Mirrors this node's sessions to their backup nodes. CONNACK and SUBACK wait for the mirror, so that an
// acknowledged session or subscription survives a failure of this node.

/// The target size of a mirror request in bytes, unless a single item is larger.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// How long clients wait for an unresponsive backup node. After that they proceed, and their sessions are
/// lost if this node fails too.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(3);

/// The pending and in-flight mirror updates for one backup node.
#[derive(Debug, Default)]
pub(super) struct MirrorUpdates {
    changed: SortedSet<SubscriberId>,
    gone: SortedSet<String>,
    /// The number of requests in flight.
    in_flight: usize,
    /// The session states that were sent in the requests in flight. They count as backed up once those
    /// requests succeed.
    sent: Vec<MirroredState>,
    /// Whether any of the current requests has failed.
    has_failed: bool,
    /// When the oldest unacknowledged request was sent.
    pending_since: Option<Instant>,
    /// Whether the backup node has timed out, so that clients no longer wait for it.
    is_unreachable: bool,
}

/// Identifies which state of an MQTT session was sent to the session's backup node.
#[derive(Debug, Clone, Copy)]
struct MirroredState {
    subscriber: SubscriberId,
    /// The client's connection, and the number of SUBSCRIBE packets received on it.
    connection: Option<(ConnectionId, u64)>,
}

impl Client {
    /// Returns whether the session is complete and has state worth mirroring: an expiry interval or a will.
    fn needs_backup(&self) -> bool {
        let is_complete = self.gate.as_ref().is_none_or(|gate| gate.is_complete);
        let is_stored = self.durable.as_ref().is_some_and(|state| state.is_stored());
        is_complete && !is_stored && (self.session_expiry > 0 || self.will.is_some())
    }

    /// Returns a marker that identifies the session's current state. Pass it to `confirm_mirrored` when the
    /// backup node has acknowledged that state.
    fn mirrored_state(&self) -> MirroredState {
        let connection = self.connection.as_ref().map(|link| (link.id, link.subacks.next()));
        MirroredState { subscriber: self.subscriber, connection }
    }
}

impl Clients {
    /// Schedules sending a client's changed session to the backup node that mirrors it. The client's CONNACK
    /// or SUBACK waits for that update.
    pub(in crate::clients) fn schedule_mirror(&mut self, subscriber: SubscriberId) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let updates = &mut self.migrations.backups.updates;
        let peers = self
            .migrations
            .peers
            .iter()
            .filter(|(_, is_supported)| **is_supported)
            .map(|(boot, _)| &boot.node);
        let backup = choose_backup(&client.id, peers).filter(|_| client.needs_backup()).cloned();
        if client.backup != backup
            && let Some(former) = client.backup.take()
        {
            let updates = updates.entry(former).or_default();
            updates.changed.remove(&subscriber);
            updates.gone.insert(client.id.to_string());
        }
        let mut is_waited_for = false;
        if let Some(backup) = backup {
            let updates = updates.entry(backup.clone()).or_default();
            updates.gone.remove(&*client.id);
            updates.changed.insert(subscriber);
            client.backup = Some(backup);
            is_waited_for = !updates.is_unreachable;
        }
        if !is_waited_for {
            let state = client.mirrored_state();
            self.confirm_mirrored(state);
        }
    }

    /// Handles the confirmation that a backup node has stored a session's state. Releases the CONNACK, the
    /// SUBACKs and any migration that were waiting for this. Also called when there is no backup node to wait
    /// for.
    fn confirm_mirrored(&mut self, MirroredState { subscriber, connection }: MirroredState) {
        // The replies of a durable session wait for its record instead.
        let Some(client) = self.registry.get_mut(subscriber).filter(|it| it.durable.is_none()) else {
            return;
        };
        if let Some((id, subscribes)) = connection
            && let Some(link) = client.connection.as_mut().filter(|link| link.id == id)
        {
            for number in link.mirrored_subscribes..subscribes {
                link.subacks.settle(number);
            }
            link.mirrored_subscribes = link.mirrored_subscribes.max(subscribes);
            if std::mem::take(&mut link.is_held) {
                self.closing.push_back(Output::Admit(id));
            }
            client.release();
            client.wake(&mut self.ready);
        }
        self.migrations.resume_after_mirror(&client.id);
    }

    /// Schedules the removal of an ended session from its backup node.
    pub(in crate::clients) fn schedule_mirror_removal(&mut self, client: &Client) {
        if let Some(backup) = &client.backup {
            let updates = self.migrations.backups.updates.entry(backup.clone()).or_default();
            updates.changed.remove(&client.subscriber);
            updates.gone.insert(client.id.to_string());
        }
    }

    /// Sends the pending updates to each backup node that has no request in flight.
    pub(super) fn send_mirror_updates(&mut self, now: Now, exchange: &Exchange) {
        let Some(me) = &self.migrations.me else { return };
        let mut requests = Vec::new();
        for (backup, updates) in &mut self.migrations.backups.updates {
            if updates.in_flight > 0 || updates.changed.is_empty() && updates.gone.is_empty() {
                continue;
            }
            let (mut mirrors, mut bytes) = (Vec::new(), 0);
            while bytes < REQUEST_BYTES_MAX
                && let Some(subscriber) = updates.changed.pop_first()
            {
                let Some(client) = self.registry.get(subscriber) else { continue };
                updates.sent.push(client.mirrored_state());
                // A client's subscriptions may need several requests.
                let mut mirror = SessionMirror {
                    client: client.id.to_string(),
                    is_continuation: false,
                    items: Vec::new(),
                };
                for item in client.mirror_items(now, exchange) {
                    bytes += size(&item);
                    mirror.items.push(item);
                    if bytes >= REQUEST_BYTES_MAX {
                        let next =
                            SessionMirror { is_continuation: true, items: Vec::new(), ..mirror.clone() };
                        mirrors.push(std::mem::replace(&mut mirror, next));
                        updates.in_flight += 1;
                        requests.push((backup.clone(), std::mem::take(&mut mirrors), Vec::new()));
                        bytes = 0;
                    }
                }
                mirrors.push(mirror);
            }
            let gone: Vec<String> = std::mem::take(&mut updates.gone).into_iter().collect();
            updates.in_flight += 1;
            updates.pending_since.get_or_insert(now.at);
            requests.push((backup.clone(), mirrors, gone));
        }
        let holder = me.clone();
        for (backup, mirrors, gone) in requests {
            self.migrations.send_request(backup, Request::Mirror { holder: holder.clone(), mirrors, gone });
        }
    }

    /// Handles a backup node's response to a mirror request. After a failure, the updates are scheduled
    /// again.
    pub(super) fn handle_mirror_reply(
        &mut self,
        now: Now,
        backup: &NodeId,
        reply: Option<Reply>,
        gone: Vec<String>,
    ) {
        let Some(updates) = self.migrations.backups.updates.get_mut(backup) else { return };
        updates.in_flight = updates.in_flight.saturating_sub(1);
        let elsewhere = if let Some(Reply::Mirrored { elsewhere }) = reply {
            elsewhere
        } else {
            updates.has_failed = true;
            updates.gone.extend(gone);
            Vec::new()
        };
        if updates.in_flight == 0 {
            let has_failed = std::mem::take(&mut updates.has_failed);
            updates.pending_since = updates.pending_since.filter(|_| has_failed);
            updates.is_unreachable = updates.pending_since.is_some_and(|at| at + MIRROR_TIMEOUT <= now.at);
            let is_done = !has_failed || updates.is_unreachable;
            for state in std::mem::take(&mut updates.sent) {
                if has_failed {
                    self.schedule_mirror(state.subscriber);
                }
                if is_done {
                    self.confirm_mirrored(state);
                }
            }
        }
        elsewhere.into_iter().for_each(|(client, node)| self.fetch(now, &client, node));
    }
}
