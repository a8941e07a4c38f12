//! The first step of a session migration: asking the other nodes whether they hold a connecting client's
//! session.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::sorted::SharedSort;
use phalanx_base::{Boot, NodeId};
use phalanx_topics::{Exchange, Now, SubscriberId};

use super::inbound::{InboundMigration, PendingConnection, PendingRequest, Step};
use super::wire::{self, Claim, MigrationId, Reply, Request};
use super::{ClientQuestion, Migrations};
use crate::clients::{Clients, ConnectionId};

/// How long an inbound migration may go without progress. The client then gets whatever has arrived.
pub(super) const MIGRATION_TIMEOUT: Duration = Duration::from_secs(8);

/// How long this node keeps asking an unresponsive node whether it holds the session of a connecting client.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of retries of a request to a live node.
const FAILURES_MAX: u32 = 50;

/// The maximum number of times that this node starts over asking the other nodes for one client's session.
const ROUNDS_MAX: u32 = 5;

impl Migrations {
    pub(super) fn send_request(&mut self, to: NodeId, request: Request) {
        self.enqueue_request(PendingRequest { to, boot: None, request, failures: 0 });
    }

    fn enqueue_request(&mut self, mut pending: PendingRequest) {
        pending.boot = self.boot_of(&pending.to).cloned();
        let (number, to, body) = (self.next_id(), pending.to.clone(), wire::encode(&pending.request));
        self.requests.push_back(ClientQuestion { number, to, body });
        self.in_flight.insert(number, pending);
    }
}

impl Clients {
    pub(super) fn arrival_mut(&mut self, client: &str) -> Option<&mut InboundMigration> {
        let number = self.migrations.by_client.get(client)?;
        self.migrations.arrivals.get_mut(number)
    }

    /// Starts a migration for a connecting client whose session is not available on this node. Returns the
    /// connection if there is no other node to ask.
    pub(in crate::clients) fn claim_session(
        &mut self,
        now: Now,
        pending: PendingConnection,
    ) -> Option<PendingConnection> {
        let id = pending.connect.client_id.clone();
        if let Some(arrival) = self.arrival_mut(&id) {
            // Of two pending connections with the same client ID, the older one is refused.
            let former = arrival.pending.replace(pending);
            former.into_iter().for_each(|former| self.refuse_superseded(&former));
            return None;
        }
        let others: BTreeSet<NodeId> = self.migrations.capable_peers().cloned().collect();
        let Some(me) = self.migrations.me.clone().filter(|_| !others.is_empty()) else {
            return Some(pending);
        };
        let claim = Claim {
            migration: MigrationId { to: me, number: self.migrations.next_id() },
            unix_ms: now.unix_ms,
            client: id,
            user: pending.from.identity.user.clone(),
            is_clean: pending.connect.clean_start,
            is_lost: false,
        };
        self.begin(now, claim, others, Some(pending), None);
        None
    }

    /// Lets a migration finish without `connection`. Returns the connection if it was waiting.
    pub(in crate::clients) fn detach_from_claim(
        &mut self,
        connection: ConnectionId,
        id: &str,
    ) -> Option<PendingConnection> {
        self.arrival_mut(id)?.pending.take_if(|pending| pending.connection == connection)
    }

    /// Migrates a client's session from the node `from`. If the session also exists here, only the queued
    /// messages are merged.
    pub(super) fn fetch(&mut self, now: Now, id: &str, from: NodeId) {
        // A node that is shutting down takes no sessions, or two such nodes would pass them back and forth.
        let Some(me) = self.migrations.me.clone().filter(|_| self.shutdown.is_none()) else { return };
        let subscriber = self.registry.find(id);
        let client = subscriber.and_then(|subscriber| self.registry.get(subscriber));
        let user = client.and_then(|client| client.identity.user.clone());
        let is_busy = client.is_some_and(|client| client.outbound.is_some() || client.gate.is_some());
        if is_busy || self.arrival_mut(id).is_some() {
            return;
        }
        let claim = Claim {
            migration: MigrationId { to: me, number: self.migrations.next_id() },
            // No client triggered this claim, so use time 0, which makes any claim by a connecting client
            // newer.
            unix_ms: 0,
            client: id.to_owned(),
            user,
            is_clean: false,
            is_lost: false,
        };
        self.begin(now, claim, BTreeSet::from([from]), None, subscriber);
    }

    /// Restarts a session migration, because the node that held the session failed or withdrew it before the
    /// transfer was complete. Another node may hold the session by now.
    pub(super) fn restart_claim(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(before) = self.migrations.arrivals.remove(&number) else { return };
        if let Some(subscriber) = before.subscriber {
            self.discard_session(now, exchange, subscriber);
        }
        let capable = self.migrations.capable_peers().filter(|node| !before.unreachable.contains(node));
        let others: BTreeSet<NodeId> = capable.filter(|_| before.rounds < ROUNDS_MAX).cloned().collect();
        // Use a new migration ID, because marks for the previous attempt may still arrive.
        let number = self.migrations.next_id();
        let migration = MigrationId { number, ..before.claim.migration.clone() };
        let is_alone = others.is_empty();
        self.begin(now, Claim { migration, ..before.claim }, others, before.pending, None);
        if let Some(arrival) = self.migrations.arrivals.get_mut(&number) {
            arrival.unreachable = before.unreachable;
            (arrival.takeovers, arrival.is_superseded) = (before.takeovers, before.is_superseded);
            (arrival.newer_claims, arrival.rounds) = (before.newer_claims, before.rounds + 1);
        }
        if is_alone {
            self.finish_claim(now, exchange, number);
        }
    }

    fn begin(
        &mut self,
        now: Now,
        claim: Claim,
        others: BTreeSet<NodeId>,
        pending: Option<PendingConnection>,
        subscriber: Option<SubscriberId>,
    ) {
        let (number, outstanding) = (claim.migration.number, others.len());
        for node in others {
            self.migrations.send_request(node, Request::Claim(claim.clone()));
        }
        self.migrations.by_client.insert(claim.client.clone(), number);
        let arrival = InboundMigration {
            claim,
            pending,
            step: Step::Claiming,
            outstanding,
            holders: Vec::new(),
            takeovers: None,
            backup: None,
            unreachable: BTreeSet::new(),
            marks: Vec::new(),
            page: 0,
            rounds: 0,
            subscriber,
            is_merged: subscriber.is_some(),
            routes_receipt: None,
            is_superseded: false,
            is_redirected: false,
            newer_claims: Vec::new(),
            began_at: now.at,
            ends_at: now.at + MIGRATION_TIMEOUT,
        };
        self.migrations.arrivals.insert(number, arrival);
    }

    /// Handles the response to a request, or its failure if `reply` is `None`.
    pub(super) fn handle_reply(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        pending: PendingRequest,
        reply: Option<Reply>,
    ) {
        let has_restarted = pending.boot.as_ref().is_some_and(|boot| self.migrations.is_superseded(boot));
        // The node's new process may hold the session by now, but knows nothing of an earlier migration.
        let can_respond = self.migrations.boot_of(&pending.to).is_some()
            && (!has_restarted || matches!(pending.request, Request::Claim(_)));
        if reply.is_none() && can_respond && self.should_retry(now, &pending) {
            // Requests are idempotent, so a retry is safe.
            return self
                .migrations
                .enqueue_request(PendingRequest { failures: pending.failures + 1, ..pending });
        }
        let PendingRequest { to, request, .. } = pending;
        match request {
            Request::Claim(claim) => {
                self.handle_claim_reply(now, exchange, claim.migration.number, to, reply)
            }
            Request::Page { migration, .. } => self.handle_page(now, exchange, migration.number, to, reply),
            Request::Mark { migration, .. } => self.handle_mark_reply(
                migration.number,
                to,
                !has_restarted && reply == Some(Reply::Done(true)),
            ),
            // The sessions are already being mirrored to the new process, which has not confirmed them.
            Request::Mirror { .. } if has_restarted => {}
            Request::Mirror { gone, .. } => self.handle_mirror_reply(now, &to, reply, gone),
            Request::Done(migration) => self.handle_released(now, exchange, migration.number, &to),
            Request::Fetch { .. } => {}
        }
    }

    /// Returns whether a failed request should be retried.
    fn should_retry(&self, now: Now, pending: &PendingRequest) -> bool {
        let migration = match &pending.request {
            Request::Claim(claim) => &claim.migration,
            Request::Page { migration, .. } | Request::Mark { migration, .. } => migration,
            // Always retry, or the session would remain on the old node too.
            Request::Done(_) | Request::Fetch { .. } => return true,
            Request::Mirror { .. } => return false,
        };
        let Some(arrival) = self.migrations.arrivals.get(&migration.number) else { return false };
        // The client is waiting, so do not wait for the failure detector to declare the node dead.
        let is_late = arrival.step == Step::Claiming && now.at >= arrival.began_at + CLAIM_TIMEOUT;
        pending.failures < FAILURES_MAX && !is_late
    }

    fn handle_claim_reply(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        number: u64,
        from: NodeId,
        reply: Option<Reply>,
    ) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.outstanding -= 1;
        match reply {
            // A node can be asked twice if another node redirects to it, so holders are deduplicated.
            Some(Reply::Ended(takeovers)) => arrival.takeovers = Some(takeovers),
            Some(Reply::Held { unix_ms, takeovers })
                if arrival.holders.iter().all(|(_, node)| *node != from) =>
            {
                arrival.holders.push((unix_ms, from));
                arrival.takeovers = takeovers.or(arrival.takeovers);
            }
            Some(Reply::Superseded) => arrival.is_superseded = true,
            Some(Reply::Moved(to)) if to != arrival.claim.migration.to.node => {
                arrival.outstanding += 1;
                arrival.is_redirected = true;
                let request = Request::Claim(arrival.claim.clone());
                return self.migrations.send_request(to, request);
            }
            Some(Reply::MirrorOnly { holder }) => arrival.backup = Some((from, holder)),
            None => drop(arrival.unreachable.insert(from)),
            _ => {}
        }
        if arrival.outstanding == 0 {
            self.finish_claim(now, exchange, number);
        }
    }

    /// Continues a migration once all nodes have responded to its claim.
    fn finish_claim(&mut self, now: Now, exchange: &mut Exchange, number: u64) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.holders.shared_sort();
        let (client, backup) = (arrival.claim.client.clone(), arrival.backup.take());
        let may_have_missed =
            arrival.is_redirected && arrival.pending.is_some() && !arrival.unreachable.is_empty();
        if arrival.holders.is_empty() && self.registry.find(&client).is_none() {
            // If the holder is dead or unreachable, restore the session from its mirror on another node or on
            // this one.
            let unreachable = arrival.unreachable.clone();
            let is_lost = |holder: &Boot| {
                let live = self.migrations.boot_of(&holder.node);
                unreachable.contains(&holder.node)
                    || live.is_none_or(|live| live.generation > holder.generation)
            };
            if let Some((backup, _)) = backup.filter(|(_, holder)| is_lost(holder)) {
                return self.claim_from_backup(number, backup);
            }
            if self.migrations.backups.holder(&client).is_some_and(is_lost) {
                self.restore_mirror(now, exchange, &client);
            } else if may_have_missed {
                // The session has moved to a node that then failed. Its backup node may have responded before
                // it had the mirror, so ask again.
                return self.restart_claim(now, exchange, number);
            }
        }
        self.fetch_next_holder(now, exchange, number);
    }

    fn claim_from_backup(&mut self, number: u64, backup: NodeId) {
        let Some(arrival) = self.migrations.arrivals.get_mut(&number) else { return };
        arrival.outstanding = 1;
        let request = Request::Claim(Claim { is_lost: true, ..arrival.claim.clone() });
        self.migrations.send_request(backup, request);
    }
}
