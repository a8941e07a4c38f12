//! Mirrors this node's sessions to their backup nodes. CONNACK and SUBACK wait for the mirror, so what they
//! acknowledge survives a failure of this node.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::backup::choose_backup;
use super::pages::size;
use super::wire::{Reply, Request, SessionMirror};
use crate::clients::client::Client;
use crate::clients::{Clients, ConnectionId, Output};

/// The target size of a mirror request in bytes, unless a single item is larger.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// How long clients wait for an unresponsive backup node. After that they proceed, and their sessions are
/// lost if this node fails too.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(3);

/// The pending and in-flight mirror updates for one backup node.
#[derive(Debug, Default)]
pub(super) struct MirrorUpdates {
    changed: BTreeSet<SubscriberId>,
    gone: BTreeSet<String>,
    /// The number of requests in flight.
    in_flight: usize,
    /// The sessions that are mirrored once those requests succeed.
    sent: Vec<MirroredState>,
    /// Whether any of the current requests has failed.
    has_failed: bool,
    /// When the oldest unacknowledged request was sent.
    pending_since: Option<Instant>,
    /// Whether the backup node has timed out, so that clients no longer wait for it.
    is_unreachable: bool,
}

/// Identifies the state of a session that was sent to a backup node.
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
        is_complete && (self.session_expiry > 0 || self.will.is_some())
    }

    /// Returns a marker for the session's current state, to be confirmed when the backup node acknowledges
    /// it.
    fn mirrored_state(&self) -> MirroredState {
        let connection = self.connection.as_ref().map(|link| (link.id, link.subacks.next()));
        MirroredState { subscriber: self.subscriber, connection }
    }
}

impl Clients {
    /// Schedules an update of a changed session on its backup node. The client's CONNACK or SUBACK waits for
    /// that update.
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

    /// Releases the CONNACK, SUBACKs and migration that waited for a session state to be mirrored. Also
    /// called when there is no backup node to wait for.
    fn confirm_mirrored(&mut self, MirroredState { subscriber, connection }: MirroredState) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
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
