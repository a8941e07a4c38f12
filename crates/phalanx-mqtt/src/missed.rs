//! Notifies a worker's client of dropped messages. MQTT has no packet for this, so a special message is sent
//! before the next regular one.

use bytes::{Bytes, BytesMut};
use phalanx_topics::{Message, Qos, TopicName};

use crate::codec::{Outgoing, Version, encode_publish};

/// The topic of the notifications. Clients cannot publish to it.
const TOPIC: &str = "$workers/missed";

/// Returns the number of dropped messages that a message reports, or `None` if it is not a notification of
/// dropped messages.
pub(crate) fn count(topic: &TopicName, payload: &Bytes) -> Option<u64> {
    let is_notification = topic.as_str() == TOPIC;
    is_notification.then(|| std::str::from_utf8(payload).ok()?.parse().ok()).flatten()
}

/// Encodes a notification that `count` messages were dropped.
pub(crate) fn encode(out: &mut BytesMut, count: u64) {
    let Ok(topic) = TopicName::new(TOPIC) else { return };
    let message = Message::new(topic, count.to_string());
    let publish = Outgoing {
        message: &message,
        qos: Qos::AtMostOnce,
        retain: false,
        dup: false,
        id: 0,
        subscriptions: &[],
        expiry: None,
        alias: None,
    };
    // The payload is short, so it is always copied into `out` and no tail is needed.
    encode_publish(out, &mut None, Version::V5, usize::MAX, &publish);
}
