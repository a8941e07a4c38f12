//! The rules for a node that is, or was, cut off from the others.
//!
//! A client relies on its connection: while that is open, it assumes that it receives every message. Once it is
//! closed, the client subscribes again and resends its unacknowledged messages, often through another node. So the
//! node closes the connection of a subscriber that may have missed messages, and withdraws the messages that it has
//! not acknowledged to a departing publisher.

use std::time::Duration;

use phalanx_topics::{Exchange, Missed, Now, SubscriberId};

use super::Clients;
use super::client::Connection;
use super::replies::PendingAck;
use crate::WorkerClient;
use crate::codec::{AckKind, Reason};

/// The wait for an acknowledgement after which a departing publisher is expected to resend its messages. A client
/// that leaves sooner may never have meant to wait, so its messages are still delivered.
const RESEND_EXPECTED_AFTER: Duration = Duration::from_millis(2_500);

const MISSED: &str = "a subscriber may have missed messages while control nodes could not reach each other";

pub(super) const NO_MAJORITY: &str =
    "cannot serve a client, because this node sees no majority of its strict cluster; see `phalanx status`";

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
        self.shutdown.is_none() && !self.lacks_required_majority()
    }
}

impl Clients {
    /// Returns whether the node belongs to a strict cluster, and sees no majority.
    pub(super) fn lacks_required_majority(&self) -> bool {
        self.durable.as_ref().is_some_and(|durable| durable.is_strict()) && self.migrations.lacks_majority()
    }

    /// Closes the connections of all clients except workers, if the node may not serve them without a majority.
    pub(super) fn enforce_majority(&mut self, now: Now, exchange: &mut Exchange) {
        if !self.lacks_required_majority() {
            return;
        }

        let connected = self.registry.after(None).filter(|client| client.connection.is_some());
        let clients = connected.filter(|client| !WorkerClient::is_reserved(&client.id));
        for (subscriber, id) in clients.map(|it| (it.subscriber, it.id.clone())).collect::<Vec<_>>() {
            self.refusals.record(now, NO_MAJORITY, &id, &"");
            self.close(now, exchange, subscriber, Reason::UNSPECIFIED);
        }
    }

    /// Withdraws the messages whose acknowledgements a connection that has ended was waiting for.
    pub(super) fn withdraw_unacknowledged(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        link: &Connection,
    ) {
        let lacks_majority = self.migrations.lacks_majority();
        let oldest = link.acks.iter().find_map(|ack| ack.waiting);
        if !oldest.is_some_and(|(_, since)| lacks_majority || since + RESEND_EXPECTED_AFTER <= now.at) {
            return;
        }

        let is_cut_off = lacks_majority || self.durable.as_ref().is_some_and(|it| it.has_lost_lease(now));
        let Some(client) = self.registry.get_mut(subscriber) else { return };

        for PendingAck { kind, id, waiting, .. } in link.acks.iter() {
            let Some((receipt, _)) = waiting else { continue };

            // A persistent session discards a resent QoS 2 message as a duplicate, wherever it continues. Only a
            // node that cannot pass the session on has to give up its copy, and must then accept the resent one.
            if *kind == AckKind::PubRec && client.session_expiry > 0 {
                if !is_cut_off {
                    continue;
                }
                match client.durable.as_mut().filter(|state| state.is_established(now)) {
                    Some(state) => _ = state.unrouted.insert(*id),
                    None => _ = client.received.remove(id),
                }
            }

            exchange.withdraw(now, *receipt);
        }
    }
}
