//! The stored format of a retained message: a header followed by the payload.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::message::{Message, Properties, Qos};
use crate::now::Now;
use crate::topic::TopicName;

/// The format version. Nodes persist these values, so a released format must never change.
const FORMAT_VERSION: u8 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    version: u8,
    topic: TopicName,
    qos: Qos,
    expires_unix_ms: Option<u64>,
    properties: Option<Arc<Properties>>,
}

pub(super) fn encode(now: Now, message: &Message) -> Bytes {
    let head = Header {
        version: FORMAT_VERSION,
        topic: message.topic.clone(),
        qos: message.qos,
        expires_unix_ms: message.expires_at.map(|at| now.unix_ms_at(at)),
        properties: message.properties.clone(),
    };
    let buffer = Vec::with_capacity(message.bytes());
    let mut bytes =
        postcard::serialize_with_flavor(&head, buffer).expect("strings, bytes and integers always serialize");
    bytes.extend_from_slice(&message.payload);
    bytes.into()
}

/// Decodes a stored value into the message and its expiry time in Unix milliseconds. The payload shares
/// memory with `value`. Returns `None` if the value is malformed or in a newer format.
pub(super) fn decode(now: Now, value: &Bytes) -> Option<(Message, Option<u64>)> {
    if value.first() != Some(&FORMAT_VERSION) {
        return None;
    }
    let (head, payload) = postcard::take_from_bytes::<Header>(value).ok()?;
    let message = Message {
        topic: head.topic,
        payload: value.slice_ref(payload),
        qos: head.qos,
        retain: true,
        expires_at: head.expires_unix_ms.map(|unix_ms| now.instant_at(unix_ms)),
        properties: head.properties,
    };
    Some((message, head.expires_unix_ms))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any instant will do")]
    fn encoding_matches_the_released_format() {
        let now = Now { at: Instant::now(), unix_ms: 100 };
        let mut message = Message::new(TopicName::new("a/b").unwrap(), "hi");
        (message.qos, message.retain) = (Qos::ExactlyOnce, true);
        message.expires_at = Some(now.at + Duration::from_millis(5));
        message.properties = Some(Arc::new(Properties { is_text: Some(true), ..Properties::default() }));
        let value = encode(now, &message);
        let head = [&[1, 3][..], b"a/b", &[2, 1, 105, 1, 1, 1, 0, 0, 0, 0]].concat();
        assert_eq!(value, [&head[..], b"hi"].concat());
        assert_eq!(decode(now, &value), Some((message, Some(105))));
        let later = Bytes::from([&[2], &value[1..]].concat());
        assert_eq!(decode(now, &later), None);
        (0..head.len()).for_each(|length| assert_eq!(decode(now, &value.slice(..length)), None));
    }
}
