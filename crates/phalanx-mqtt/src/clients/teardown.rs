//! The end of a client's life cycle: closing its connection, publishing its will and expiring its session.

use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_topics::{Exchange, Message, Now, SubscriberId};

use super::settings::TIMEOUT_GRACE;
use super::{Clients, ConnectionId, Output};
use crate::codec::{Disconnect, Reason, Will, disconnect};

impl Clients {
    /// Handles a connection that was lost without a DISCONNECT.
    pub fn lost(&mut self, now: Now, exchange: &mut Exchange, connection: ConnectionId) {
        if let Some(subscriber) = self.registry.find_by_connection(connection) {
            self.detach(now, exchange, subscriber, true);
        }
    }

    /// Disconnects the client with this ID and discards its session. Returns whether the client existed.
    pub fn kick(&mut self, now: Now, exchange: &mut Exchange, id: &str) -> bool {
        let is_durable = self.end_durable(id);
        let Some(subscriber) = self.registry.find(id) else { return is_durable };
        self.close(now, exchange, subscriber, Reason::ADMINISTRATIVE_ACTION);
        self.end_session(now, exchange, subscriber);
        true
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called. Any other call may change
    /// the result.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let arrivals = self.migrations.poll_timeout();
        let others = [
            self.waiting.deadline(),
            self.resume_scan_at,
            self.next_shutdown_batch(),
            self.durable_timeout(),
            self.wills.poll_timeout(),
            self.quarantine.poll_timeout(),
            self.cut_off.poll_timeout(),
        ];
        others
            .into_iter()
            .chain([timer, arrivals, self.refusals.poll_timeout(), self.sys.poll_timeout()])
            .flatten()
            .min()
    }

    /// Runs the timers that are due, such as Keep Alive timeouts, delayed wills and session expiry.
    pub fn handle_timeout(&mut self, now: Now, exchange: &mut Exchange) {
        self.resume_scan_at = None;
        self.refusals.handle_timeout(now);
        self.release_quarantined(now, exchange);
        self.publish_sys(now, exchange);
        self.shut_down_batch(now, exchange);
        self.expire_inbound(now, exchange);
        self.expire_takeovers(now);
        self.fail_over_sessions(now, exchange);
        self.release_replies(now);
        while let Some(waiter) = self.waiting.overdue(now.at) {
            if self.registry.find_by_connection(waiter.connection) == Some(waiter.subscriber) {
                self.close(now, exchange, waiter.subscriber, Reason::SERVER_BUSY);
            }
        }
        while let Some((_, subscriber)) = self.timers.first().copied().filter(|(at, _)| *at <= now.at) {
            self.timers.pop_first();
            let Some(client) = self.registry.get_mut(subscriber) else { continue };
            client.timer = None;
            if client.due().is_some_and(|at| at <= now.at) {
                let grace_until = *client.grace_until.get_or_insert(now.at + TIMEOUT_GRACE);
                if grace_until <= now.at {
                    client.grace_until = None;
                    self.handle_client_timeout(now, exchange, subscriber);
                }
            }
            self.arm(subscriber);
        }
        self.review_cut_off(now, exchange);
    }

    fn handle_client_timeout(&mut self, now: Now, exchange: &mut Exchange, subscriber: SubscriberId) {
        let Some(client) = self.registry.get(subscriber) else { return };
        if client.connection.is_some() {
            self.close(now, exchange, subscriber, Reason::KEEP_ALIVE_TIMEOUT);
        } else if client.outbound.is_some() {
            self.abandon_outbound(now, exchange, subscriber);
        } else if client.ends_at.is_some_and(|at| at <= now.at) {
            self.end_session(now, exchange, subscriber);
        } else {
            self.publish_will(now, exchange, subscriber);
        }
    }

    /// Schedules the client's timer for its next deadline.
    pub(super) fn arm(&mut self, subscriber: SubscriberId) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        let next = client.due().map(|at| client.grace_until.map_or(at, |grace_until| at.max(grace_until)));
        if next == client.timer {
            return;
        }
        if let Some(at) = client.timer {
            self.timers.remove(&(at, subscriber));
        }
        client.timer = next;
        self.timers.extend(next.map(|at| (at, subscriber)));
    }

    /// Handles a DISCONNECT. The will is discarded if the reason code is a normal disconnection.
    pub(super) fn disconnect(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        packet: Disconnect,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        if let Some(seconds) = packet.session_expiry {
            if client.session_expiry == 0 && seconds > 0 {
                return self.close(now, exchange, subscriber, Reason::PROTOCOL_ERROR);
            }
            let expiry_max = u32::try_from(self.settings.session_expiry_max.as_secs()).unwrap_or(u32::MAX);
            client.session_expiry = seconds.min(expiry_max);
        }
        let Some(connection) = client.connection.as_ref().map(|link| link.id) else { return };
        let final_bytes = self.detach(now, exchange, subscriber, packet.reason != Reason::SUCCESS);
        self.closing.push_back(Output::Close(connection, final_bytes.unwrap_or_default()));
    }

    /// Closes a client's connection. An MQTT 5 client is first sent a DISCONNECT with `reason`.
    pub(super) fn close(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        reason: Reason,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        client.discard_unsaved_output();
        let Some(link) = &mut client.connection else { return };
        if let Some(text) = super::refusals::of_disconnect(reason) {
            self.refusals.record(now, text, &client.id, &link.address);
        }
        let connection = link.id;
        disconnect(&mut link.out, link.version, reason, None);
        let final_bytes = self.detach(now, exchange, subscriber, true);
        self.closing.push_back(Output::Close(connection, final_bytes.unwrap_or_default()));
    }

    /// Detaches a client from its connection, and returns the unsent control packets. Returns `None` if a
    /// PUBLISH is only partly written, because the client would read the packets as its payload.
    pub(super) fn detach(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        has_will: bool,
    ) -> Option<Bytes> {
        let client = self.registry.get_mut(subscriber)?;
        client.discard_unsaved_output();
        let link = client.connection.take()?;
        self.registry.remove_connection(link.id);
        self.withdraw_unacknowledged(now, exchange, subscriber, &link);
        self.requeue_shared(now, exchange, subscriber);
        let client = self.registry.get_mut(subscriber)?;
        self.wills.handle_disconnect(client);
        client.window.mark_unsent();
        client.grace_until = None;
        client.will = client.will.take().filter(|_| has_will);
        self.start_offline_timers(now, exchange, subscriber, Duration::ZERO);
        link.tail.is_none().then(|| link.out.freeze())
    }

    /// Starts the will delay and session expiry of an offline client, or applies them at once if they are
    /// zero. `since` is the part of the will delay that has already passed.
    pub(super) fn start_offline_timers(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        subscriber: SubscriberId,
        since: Duration,
    ) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        if client.durable.is_some() {
            return self.part(now, exchange, subscriber);
        }
        if client.session_expiry == 0 {
            return self.end_session(now, exchange, subscriber);
        }
        client.ends_at = Some(now.at + Duration::from_secs(u64::from(client.session_expiry)));
        let delay = client.will.as_ref().map(|will| Duration::from_secs(u64::from(will.delay)));
        match delay.map(|delay| delay.saturating_sub(since)) {
            Some(Duration::ZERO) => self.publish_will(now, exchange, subscriber),
            Some(delay) => client.will_at = Some(now.at + delay),
            None => {}
        }
        self.arm(subscriber);
        self.schedule_mirror(subscriber);
    }

    /// Discards a client's session. A pending will is published now.
    pub(super) fn end_session(&mut self, now: Now, exchange: &mut Exchange, subscriber: SubscriberId) {
        exchange.remove_subscriber(subscriber);
        self.publish_will(now, exchange, subscriber);
        let Some(client) = self.registry.remove(subscriber) else { return };
        if let Some(at) = client.timer {
            self.timers.remove(&(at, subscriber));
        }
        self.schedule_mirror_removal(&client);
        self.release_outbound(now, exchange, client.outbound);
    }

    pub(super) fn publish_will(&mut self, now: Now, exchange: &mut Exchange, subscriber: SubscriberId) {
        let Some(client) = self.registry.get_mut(subscriber) else { return };
        client.will_at = None;
        let Some(will) = client.will.take() else { return };
        client.refresh_permissions(&self.access);
        if !client.permit.may_publish(&will.topic) {
            self.counters.denied += 1;
            return;
        }
        let expires_at = will.expiry.map(|seconds| now.at + Duration::from_secs(u64::from(seconds)));
        let message = Message { expires_at, ..will.message() };
        if !self.route_will(now, exchange, subscriber, message) {
            self.counters.refused += 1;
        }
    }
}

impl Will {
    /// Converts the will to a message, without an expiry time.
    pub(super) fn message(&self) -> Message {
        let Self { topic, payload, qos, retain, delay: _, expiry: _, properties } = self.clone();
        Message { topic, payload, qos, retain, expires_at: None, properties }
    }
}
