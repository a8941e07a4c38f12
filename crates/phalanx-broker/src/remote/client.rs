//! One of a worker's MQTT clients: either a subscriber or the shared publisher.

use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::Boot;
use phalanx_jobs::wire::{TOPICS_ROOM_BYTES, TopicsSays};
use phalanx_mqtt::{ClientEnd, ClientEndSettings, Reason};
use phalanx_topics::{Filter, SubscriberId};
use tokio::sync::oneshot;

use super::sessions::SessionHosts;
use super::stream::HostStream;
use crate::error::TopicSubscribeError;
use crate::queue::Queue;

/// The number of seconds for which a control node keeps the session of a disconnected worker.
const SESSION_EXPIRY: u32 = 3_600;

/// The MQTT keep-alive, in seconds. It is long because the link detects a dead worker sooner.
const KEEP_ALIVE: u16 = 3_600;

/// The maximum number of QoS 1 and 2 messages in flight to a client.
const RECEIVE_MAXIMUM: u16 = 32;

/// The delay before reconnecting after the control node closes the connection.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The delay before reconnecting when the access rules no longer allow the client's subscription.
const DENIED_RECONNECT_DELAY: Duration = Duration::from_secs(10);

/// The sender that receives the outcome of a subscription request.
pub(super) type SubscribeReply = oneshot::Sender<Result<(), TopicSubscribeError>>;

pub(super) struct Client {
    pub(super) end: ClientEnd,
    pub(super) stage: Stage,
    pub(super) sessions: SessionHosts,
    pub(super) subscriber: Option<Subscriber>,
    /// Whether the client is in the service's queue of clients that may have output.
    pub(super) is_ready: bool,
    /// Whether the stream to the last control node ended abruptly. That node may have died, losing state that
    /// only it held.
    pub(super) is_cut_off: bool,
    /// The delay before reconnecting if the control node closes the current connection.
    pub(super) reconnect_delay: Duration,
    /// The number of received bytes for which the control node has not yet been granted new flow-control
    /// credit.
    uncredited_bytes: u32,
}

/// The state of a client's connection to the control node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The client is disconnected, and may connect at the given time.
    Disconnected(Instant),
    Connected,
    /// The connection is closing. The client can reconnect once the control node has closed its side too.
    Closing,
}

/// The service's state for an application's subscription.
pub(super) struct Subscriber {
    pub(super) id: SubscriberId,
    pub(super) queue: Arc<Queue>,
    /// The reply channel and deadline of the caller that waits for the subscription. It is `None` once the
    /// subscription has been confirmed for the first time.
    pub(super) subscribing: Option<(SubscribeReply, Instant)>,
    /// Whether the application has dropped the subscriber, so that the control node must discard its session.
    pub(super) is_dropped: bool,
}

impl Client {
    pub(super) fn new(now: Instant, id: String, wanted: Option<(Filter, Subscriber)>) -> Self {
        let (filter, subscriber) = wanted.unzip();
        let end = ClientEnd::new(ClientEndSettings {
            id,
            filter,
            session_expiry: SESSION_EXPIRY,
            keep_alive: KEEP_ALIVE,
            receive_maximum: RECEIVE_MAXIMUM,
        });
        let (stage, sessions) = (Stage::Disconnected(now), SessionHosts::default());
        Self {
            end,
            stage,
            sessions,
            subscriber,
            is_ready: false,
            is_cut_off: false,
            reconnect_delay: RECONNECT_DELAY,
            uncredited_bytes: 0,
        }
    }

    /// Returns whether the application has dropped this client's subscriber.
    pub(super) fn is_dropped(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|subscriber| subscriber.is_dropped)
    }

    /// Connects if the client is disconnected and its reconnect delay has passed.
    pub(super) fn connect(&mut self, now: Instant, host: &Boot) {
        if !matches!(self.stage, Stage::Disconnected(until) if until <= now) {
            return;
        }
        (self.stage, self.uncredited_bytes) = (Stage::Connected, 0);
        if std::mem::take(&mut self.is_cut_off) && !self.sessions.is_at(host) {
            self.end.doubt();
        }
        self.end.connect(now, self.is_dropped() || self.sessions.needs_clean_start(host));
        if self.is_dropped() {
            self.end.leave(false);
        }
    }

    /// Marks the connection as lost. The client may reconnect at `until`.
    pub(super) fn lost(&mut self, until: Instant) {
        self.end.lost();
        self.stage = Stage::Disconnected(until);
    }

    /// Handles the control node's rejection of the filter. A new subscription fails with an error. An
    /// established one is retried, because the access rules might allow it again later.
    pub(super) fn denied(&mut self, reason: Reason) {
        let (Some(subscriber), Some(filter)) = (&mut self.subscriber, self.end.filter().cloned()) else {
            return;
        };
        if subscriber.subscribing.is_none() {
            tracing::warn!(%filter, ?reason, "the control node rejected the filter of an existing subscriber, which now receives no \
                 messages; will retry");
            self.reconnect_delay = DENIED_RECONNECT_DELAY;
            self.end.leave(true);
            return;
        }
        subscriber.reply(Err(match reason {
            Reason::NOT_AUTHORIZED => TopicSubscribeError::Denied { filter },
            Reason::QUOTA_EXCEEDED => {
                let reason = format!(
                    "cannot subscribe to {filter}: the control node has too many distinct wildcard \
                     patterns"
                );
                TopicSubscribeError::Refused { reason }
            }
            Reason(code) => {
                let reason =
                    format!("the control node rejected the filter {filter} (MQTT reason {code:#04x})");
                TopicSubscribeError::Refused { reason }
            }
        }));
    }

    /// Handles expired timers, and returns the next deadline.
    pub(super) fn handle_time(&mut self, now: Instant) -> Option<Instant> {
        self.end.handle_timeout(now);
        let mut subscribing = None;
        if let Some(subscriber) = &mut self.subscriber {
            subscribing = subscriber.subscribing.as_ref().map(|(_, until)| *until);
            if subscribing.is_some_and(|until| until <= now) {
                subscriber.reply(Err(TopicSubscribeError::NoHost));
                subscribing = None;
            }
        }
        let reconnect_at = if let Stage::Disconnected(until) = self.stage { Some(until) } else { None };
        // A client whose reconnect time has passed is waiting for a stream, not a timer.
        [self.end.poll_timeout(), subscribing, reconnect_at.filter(|until| *until > now)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Accounts for received bytes, and grants new credit if it is due.
    pub(super) fn handle_received(&mut self, number: u32, bytes: usize, stream: &mut HostStream) {
        self.uncredited_bytes =
            self.uncredited_bytes.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        self.grant_credit(number, stream);
    }

    /// Grants the control node new flow-control credit. If the application reads too slowly, the grant is
    /// deferred until the application has emptied its queue.
    pub(super) fn grant_credit(&mut self, number: u32, stream: &mut HostStream) {
        if self.uncredited_bytes < TOPICS_ROOM_BYTES / 2 || self.stage != Stage::Connected {
            return;
        }
        match self.subscriber.as_ref().map(|subscriber| &subscriber.queue) {
            // A dropped subscriber always gets credit, so that its connection can close.
            Some(queue) if !queue.has_capacity() && !self.is_dropped() => queue.set_more(true),
            _ => stream.send(number, TopicsSays::Room(std::mem::take(&mut self.uncredited_bytes))),
        }
    }
}

impl Subscriber {
    /// Sends the outcome of the subscription to the application, unless it was already sent.
    pub(super) fn reply(&mut self, reply: Result<(), TopicSubscribeError>) {
        if let Some((subscribing, _)) = self.subscribing.take() {
            // The application may have stopped waiting.
            let _ = subscribing.send(reply);
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.queue.close();
    }
}
