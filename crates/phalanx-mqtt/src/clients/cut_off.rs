//! The rules for a node that is, or was, cut off from the others.
//!
//! A client relies on its connection: while that is open, it assumes that it receives every message. Once it is
//! closed, the client subscribes again and resends its unacknowledged messages, often through another node. So the
//! node closes the connection of a subscriber that may have missed messages, and withdraws the messages that it has
//! not acknowledged to a publisher that has left.

use std::time::{Duration, Instant};

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_topics::{Exchange, Missed, Now, Receipt, SubscriberId};

use super::client::Connection;
use super::replies::PendingAck;
use super::{Clients, ConnectionId};
use crate::WorkerClient;
use crate::codec::{AckKind, Reason};

/// How long the message of a publisher that has left may still be delivered. That publisher may never have meant to
/// wait. If it does resend the message, another node accepts it only after three seconds.
const WITHDRAW_AFTER: Duration = Duration::from_millis(2_500);

/// How long after a publisher has left this node may still find out that it was cut off.
const DETECTION_TIME: Duration = Duration::from_secs(10);

/// How long a strict node without a quorum keeps its clients while gossip still shows a majority, as in a slow election.
const QUORUM_GRACE: Duration = Duration::from_secs(5);

const MISSED: &str = "a subscriber may have missed messages while control nodes could not reach each other";

pub(super) const NO_QUORUM: &str =
    "cannot serve a client, because this node has no quorum in its strict cluster; see `phalanx state`";

/// Whether a node of a strict cluster has the quorum that it needs to serve clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Quorum {
    /// The node has a quorum, or needs none.
    #[default]
    Sufficient,
    /// The node has no quorum, but serves its clients until this time.
    InDoubt(Instant),
    Lost,
}

/// A QoS 2 message from a session in memory, whose client has left without the PUBREC.
#[derive(Debug)]
struct Unreleased {
    subscriber: SubscriberId,
    connection: ConnectionId,
    id: u16,
}

#[derive(Debug, Default)]
pub(super) struct CutOff {
    quorum: Quorum,
    /// The messages to withdraw, each with the time at which that is due.
    withdrawals: SortedSet<(Instant, Receipt)>,
    /// The messages to withdraw if the node loses its majority, each with the time at which they are forgotten.
    unreleased: SortedMap<(Instant, Receipt), Unreleased>,
}

impl CutOff {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let grace = if let Quorum::InDoubt(until) = self.quorum { Some(until) } else { None };
        let withdrawal = self.withdrawals.first().map(|(at, _)| *at);
        let expiry = self.unreleased.first_key_value().map(|((at, _), _)| *at);
        [grace, withdrawal, expiry].into_iter().flatten().min()
    }
}

#[doc(hidden)]
impl Clients {
    /// Handles a result of [`Exchange::poll_missed`].
    pub fn handle_missed(&mut self, now: Now, exchange: &mut Exchange, missed: Missed) {
        let Some(client) = self.registry.get_mut(missed.subscriber) else { return };
        // A durable session gets its QoS 1 and 2 messages from the log.
        let reads_log = client.durable.as_ref().is_some_and(|state| state.is_established(now));
        if reads_log || !client.subscribed.is_some_and(|subscribed| missed.affects(subscribed)) {
            return;
        }

        client.mailbox.count_missed();
        self.refusals.record(now, MISSED, &client.id, &"");

        // A worker reconnects unnoticed by its application, which learns of the loss from the count instead.
        if !WorkerClient::is_reserved(&client.id) {
            self.close(now, exchange, missed.subscriber, Reason::UNSPECIFIED);
        }
    }

    /// Returns whether the node accepts new clients.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.shutdown.is_none() && !self.has_lost_quorum()
    }

    /// Returns whether the node refuses clients because it has no quorum in its strict cluster.
    #[must_use]
    pub fn has_lost_quorum(&self) -> bool {
        self.cut_off.quorum == Quorum::Lost
    }
}

impl Clients {
    /// Applies the rules that depend on the time, the membership or the quorum. Call it when any has changed.
    pub(super) fn review_cut_off(&mut self, now: Now, exchange: &mut Exchange) {
        self.review_quorum(now, exchange);

        while let Some((_, receipt)) =
            self.cut_off.withdrawals.first().copied().filter(|(at, _)| *at <= now.at)
        {
            self.cut_off.withdrawals.pop_first();
            exchange.withdraw(now, receipt);
        }

        let lacks_majority = self.migrations.lacks_majority();
        while let Some(first) = self.cut_off.unreleased.first_entry()
            && (lacks_majority || first.key().0 <= now.at)
        {
            let ((_, receipt), unreleased) = first.remove_entry();
            if lacks_majority && self.forget_packet_id(&unreleased) {
                exchange.withdraw(now, receipt);
            }
        }
    }

    /// Closes the connections of all clients except workers, if the node has just lost the quorum that it needs.
    fn review_quorum(&mut self, now: Now, exchange: &mut Exchange) {
        let Some(mode) = self.durable.as_ref().map(|durable| durable.mode()) else { return };
        let lacks_majority = self.migrations.lacks_majority();
        let before = self.cut_off.quorum;

        self.cut_off.quorum = match before {
            _ if !mode.lacks_required_quorum => Quorum::Sufficient,
            _ if lacks_majority => Quorum::Lost,
            // A node whose disk fails cannot use the quorum, but still receives the other nodes' messages.
            _ if mode.is_behind => Quorum::Sufficient,
            Quorum::Sufficient => Quorum::InDoubt(now.at + QUORUM_GRACE),
            Quorum::InDoubt(until) if now.at < until => before,
            Quorum::InDoubt(_) | Quorum::Lost => Quorum::Lost,
        };
        if before == Quorum::Lost || !self.has_lost_quorum() {
            return;
        }

        let connected = self.registry.after(None).filter(|client| client.connection.is_some());
        let clients = connected.filter(|client| !WorkerClient::is_reserved(&client.id));
        for (subscriber, id) in clients.map(|it| (it.subscriber, it.id.clone())).collect::<Vec<_>>() {
            self.refusals.record(now, NO_QUORUM, &id, &"");
            self.close(now, exchange, subscriber, Reason::UNSPECIFIED);
        }
    }

    /// Withdraws the messages whose acknowledgements a connection that has ended was waiting for, now or later.
    ///
    /// A persistent session discards a resent QoS 2 message as a duplicate, wherever it continues. Only a node that
    /// cannot pass the session on has to give up its copy of such a message, and must then accept the resent one.
    pub(super) fn withdraw_unacknowledged(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        link: &Connection,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let lacks_majority = self.migrations.lacks_majority();
        let has_lost_lease = self.durable.as_ref().is_some_and(|durable| durable.has_lost_lease(now));

        for &PendingAck { kind, id, waiting, .. } in link.acks.iter() {
            let Some((receipt, since)) = waiting else { continue };
            let due = since + WITHDRAW_AFTER;

            if kind != AckKind::PubRec || client.session_expiry == 0 {
                self.cut_off.withdrawals.insert((due, receipt));
            } else if let Some(state) = client.durable.as_mut().filter(|state| state.is_established(now)) {
                // The session's final record is built next, so this cannot wait.
                if lacks_majority || has_lost_lease {
                    state.unrouted.insert(id);
                    exchange.withdraw(now, receipt);
                }
            } else if lacks_majority {
                client.received.remove(&id);
                exchange.withdraw(now, receipt);
            } else {
                let unreleased = Unreleased { subscriber, connection: link.id, id };
                self.cut_off.unreleased.insert((now.at + DETECTION_TIME, receipt), unreleased);
            }
        }
    }

    /// Makes a session accept a resent message as a new one. Returns `false` if that is too late, because its client
    /// has returned or the session is moving.
    fn forget_packet_id(&mut self, &Unreleased { subscriber, connection, id }: &Unreleased) -> bool {
        let Some(client) = self.registry.get_mut(subscriber) else { return false };
        let is_untouched = client.connection.is_none()
            && client.outbound.is_none()
            && client.received.get(&id).is_some_and(|received| received.connection == connection);

        is_untouched && client.received.remove(&id).is_some()
    }
}
