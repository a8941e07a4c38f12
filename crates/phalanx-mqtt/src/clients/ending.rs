//! The end of a client's life cycle: closing its connection, publishing its will and expiring its session.

use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_topics::{Exchange, Message, Now, SubscriberId};

use super::settings::LAST_CHANCE;
use super::{Clients, ConnectionId, Output};
use crate::codec::{Disconnect, Reason, Will, disconnect};

impl Clients {
    /// Handles a connection that was lost without a DISCONNECT.
    pub fn lost(&mut self, now: Now, exchange: &mut Exchange, connection: ConnectionId) {
        if let Some(who) = self.shelf.of(connection) {
            self.part(now, exchange, who, true);
        }
    }

    /// Disconnects the client with this ID and discards its session. Returns whether the client existed.
    pub fn kick(&mut self, now: Now, exchange: &mut Exchange, id: &str) -> bool {
        let Some(who) = self.shelf.find(id) else { return false };
        self.close(now, exchange, who, Reason::ADMINISTRATIVE_ACTION);
        self.end(now, exchange, who);
        true
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called. Any other call may change
    /// the result.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let arrivals = self.moving.poll_timeout();
        let others = [self.waiting.deadline(), self.looks_again_at, self.next_stop()];
        others.into_iter().chain([timer, arrivals]).flatten().min()
    }

    /// Runs the timers that are due, such as Keep Alive timeouts, delayed wills and session expiry.
    pub fn handle_timeout(&mut self, now: Now, exchange: &mut Exchange) {
        self.looks_again_at = None;
        self.stop_some(now, exchange);
        self.end_arrivals(now, exchange);
        self.open_lost(now, exchange);
        while let Some(waiter) = self.waiting.overdue(now.at) {
            if self.shelf.of(waiter.connection) == Some(waiter.who) {
                self.close(now, exchange, waiter.who, Reason::SERVER_BUSY);
            }
        }
        while let Some((_, who)) = self.timers.first().copied().filter(|(at, _)| *at <= now.at) {
            self.timers.pop_first();
            let Some(client) = self.shelf.get_mut(who) else { continue };
            client.timer = None;
            if client.due().is_some_and(|at| at <= now.at) {
                let last_chance = *client.last_chance.get_or_insert(now.at + LAST_CHANCE);
                if last_chance <= now.at {
                    client.last_chance = None;
                    self.time_is_up(now, exchange, who);
                }
            }
            self.arm(who);
        }
    }

    fn time_is_up(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId) {
        let Some(client) = self.shelf.get(who) else { return };
        if client.connection.is_some() {
            self.close(now, exchange, who, Reason::KEEP_ALIVE_TIMEOUT);
        } else if client.leaving.is_some() {
            self.abandoned(now, exchange, who);
        } else if client.ends_at.is_some_and(|at| at <= now.at) {
            self.end(now, exchange, who);
        } else {
            self.publish_will(now, exchange, who);
        }
    }

    /// Schedules the client's timer for its next deadline.
    pub(super) fn arm(&mut self, who: SubscriberId) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        let next = client.due().map(|at| client.last_chance.map_or(at, |last_chance| at.max(last_chance)));
        if next == client.timer {
            return;
        }
        if let Some(at) = client.timer {
            self.timers.remove(&(at, who));
        }
        client.timer = next;
        self.timers.extend(next.map(|at| (at, who)));
    }

    /// Handles a DISCONNECT. The will is discarded if the reason code is a normal disconnection.
    pub(super) fn disconnect(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        who: SubscriberId,
        says: Disconnect,
    ) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        if let Some(seconds) = says.session_expiry {
            if client.session_expiry == 0 && seconds > 0 {
                return self.close(now, exchange, who, Reason::PROTOCOL_ERROR);
            }
            let most = u32::try_from(self.settings.session_expiry_max.as_secs()).unwrap_or(u32::MAX);
            client.session_expiry = seconds.min(most);
        }
        let Some(connection) = client.connection.as_ref().map(|link| link.id) else { return };
        let last_words = self.part(now, exchange, who, says.reason != Reason::SUCCESS);
        self.closing.push_back(Output::Close(connection, last_words.unwrap_or_default()));
    }

    /// Closes a client's connection. An MQTT 5 client is first sent a DISCONNECT with `reason`.
    pub(super) fn close(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId, reason: Reason) {
        let Some(link) = self.shelf.get_mut(who).and_then(|client| client.connection.as_mut()) else {
            return;
        };
        let connection = link.id;
        disconnect(&mut link.out, link.version, reason, None);
        let last_words = self.part(now, exchange, who, true);
        self.closing.push_back(Output::Close(connection, last_words.unwrap_or_default()));
    }

    /// Detaches a client from its connection. Returns the unsent control packets, or `None` in the middle of
    /// a PUBLISH, where the client would read them as payload.
    pub(super) fn part(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        who: SubscriberId,
        has_will: bool,
    ) -> Option<Bytes> {
        let link = self.shelf.get_mut(who)?.connection.take()?;
        self.shelf.part(link.id);
        self.leave_groups(now, exchange, who);
        let client = self.shelf.get_mut(who)?;
        client.window.park();
        client.last_chance = None;
        client.will = client.will.take().filter(|_| has_will);
        self.rest(now, exchange, who, Duration::ZERO);
        link.tail.is_none().then(|| link.out.freeze())
    }

    /// Starts the will delay and session expiry of an offline client, or applies them at once if they are
    /// zero. `since` is the part of the will delay that has already passed.
    pub(super) fn rest(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId, since: Duration) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        if client.session_expiry == 0 {
            return self.end(now, exchange, who);
        }
        client.ends_at = Some(now.at + Duration::from_secs(u64::from(client.session_expiry)));
        let delay = client.will.as_ref().map(|will| Duration::from_secs(u64::from(will.delay)));
        match delay.map(|delay| delay.saturating_sub(since)) {
            Some(Duration::ZERO) => self.publish_will(now, exchange, who),
            Some(delay) => client.will_at = Some(now.at + delay),
            None => {}
        }
        self.arm(who);
        self.tell_guard(who);
    }

    /// Discards a client's session. A pending will is published now.
    pub(super) fn end(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId) {
        exchange.remove_subscriber(who);
        self.publish_will(now, exchange, who);
        let Some(client) = self.shelf.remove(who) else { return };
        if let Some(at) = client.timer {
            self.timers.remove(&(at, who));
        }
        self.forget_guard(&client);
        self.let_go(now, exchange, client.leaving);
    }

    pub(super) fn publish_will(&mut self, now: Now, exchange: &mut Exchange, who: SubscriberId) {
        let Some(client) = self.shelf.get_mut(who) else { return };
        client.will_at = None;
        let Some(will) = client.will.take() else { return };
        client.follow(&self.access);
        if !client.permit.may_publish(&will.topic) {
            self.counted.denied += 1;
            return;
        }
        let expires_at = will.expiry.map(|seconds| now.at + Duration::from_secs(u64::from(seconds)));
        let message = Message { expires_at, ..will.message() };
        if self.exchange(now, exchange, who, message).is_err() {
            self.counted.refused += 1;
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
