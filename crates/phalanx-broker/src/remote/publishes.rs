//! The messages whose publishers are waiting for the cluster's confirmation.

use std::time::Instant;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_mqtt::{GivenUp, Reason};
use phalanx_topics::TopicName;
use tokio::sync::OwnedSemaphorePermit;

use crate::error::TopicPublishError;
use crate::input::Done;

/// A published message whose outcome is not known yet.
pub(super) struct PendingPublish {
    pub(super) topic: TopicName,
    pub(super) bytes: usize,
    /// The publisher's reply channel, or `None` if it does not want the outcome.
    pub(super) done: Option<Done>,
    pub(super) until: Instant,
    /// Reserves this message's size within the worker's limit on the total bytes of unconfirmed messages.
    pub(super) _permit: OwnedSemaphorePermit,
}

/// All unconfirmed messages, oldest first.
#[derive(Default)]
pub(super) struct Publishes {
    waiting: SortedMap<u64, PendingPublish>,
    last: u64,
}

impl Publishes {
    /// Adds a message and returns its sequence number.
    pub(super) fn add(&mut self, publish: PendingPublish) -> u64 {
        self.last += 1;
        self.waiting.insert(self.last, publish);
        self.last
    }

    /// Returns the deadline of the oldest message.
    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.first_key_value().map(|(_, publish)| publish.until)
    }

    /// Returns the number of the oldest message if its deadline has passed.
    pub(super) fn overdue(&self, now: Instant) -> Option<u64> {
        let (number, publish) = self.waiting.first_key_value()?;
        (publish.until <= now).then_some(*number)
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.waiting.keys().copied().collect()
    }

    /// Completes a message with the control node's response.
    pub(super) fn handle_response(&mut self, number: u64, response: Result<(), Reason>) {
        self.end(number, |publish| response.map_err(|reason| error(publish, reason)));
    }

    /// Fails a message, reporting to its publisher that it was not sent or that its outcome is unknown.
    pub(super) fn abandon(&mut self, number: u64, how: GivenUp, unsupported: Option<&NodeId>) {
        self.end(number, |_| match (how, unsupported) {
            (GivenUp::Unsent, Some(host)) => Err(TopicPublishError::NotSupported { host: host.clone() }),
            (GivenUp::Unsent, None) => Err(TopicPublishError::NotSent),
            (GivenUp::Unconfirmed | GivenUp::Done, _) => Err(TopicPublishError::Unconfirmed),
        });
    }

    fn end(&mut self, number: u64, result: impl FnOnce(&PendingPublish) -> Result<(), TopicPublishError>) {
        let Some(mut publish) = self.waiting.remove(&number) else { return };
        if let Some(done) = publish.done.take() {
            // The publisher may have stopped waiting.
            let _ = done.send(result(&publish));
        }
    }
}

/// Converts the control node's MQTT reason code to an error.
fn error(publish: &PendingPublish, reason: Reason) -> TopicPublishError {
    let refused = |reason: &str| TopicPublishError::Refused { reason: reason.to_owned() };
    match reason {
        Reason::NOT_AUTHORIZED => TopicPublishError::Denied { topic: publish.topic.clone() },
        Reason::PACKET_TOO_LARGE => TopicPublishError::TooLarge { bytes: publish.bytes },
        Reason::QUOTA_EXCEEDED => refused(
            "the cluster has no capacity for the message: a queue between control nodes is full, or the \
                 limit on retained messages is reached; retry in a moment, or clear unused retained messages",
        ),
        Reason(code) => refused(&format!("the control node rejected the message (MQTT reason {code:#04x})")),
    }
}
