//! Typed topics: a topic filter together with the type and encoding of its messages.

use std::any::type_name;
use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A topic filter whose messages are values of type `T`. Publishers and subscribers share it as a constant.
///
/// ```
/// # use phalanx_broker::Topic;
/// /// The temperature of each machine, for example `plant/7/heat`.
/// const HEAT: Topic<f32> = Topic::json("plant/+/heat");
/// # assert_eq!(HEAT.filter(), "plant/+/heat");
/// ```
///
/// In the filter, `+` matches any one level between slashes, and a trailing `#` matches all remaining levels.
pub struct Topic<T> {
    filter: Cow<'static, str>,
    encode: fn(&T) -> Result<Bytes, TopicValueError>,
    decode: Decode<T>,
}

/// A function that decodes a message's payload.
pub(super) type Decode<T> = fn(&Bytes) -> Result<T, TopicValueError>;

/// An error encoding or decoding a value in its topic's format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TopicValueError(String);

impl TopicValueError {
    fn new<T>(encoding: &str, error: &dyn fmt::Display) -> Self {
        Self(format!("the value is not valid {encoding} for the type {}: {error}", type_name::<T>()))
    }
}

impl<T: Serialize + DeserializeOwned> Topic<T> {
    /// Creates a topic whose messages are JSON, which any MQTT client can read and write.
    #[must_use]
    pub const fn json(filter: &'static str) -> Self {
        Self {
            filter: Cow::Borrowed(filter),
            encode: |value| match serde_json::to_vec(value) {
                Ok(bytes) => Ok(bytes.into()),
                Err(error) => Err(TopicValueError::new::<T>("JSON", &error)),
            },
            decode: |bytes| {
                serde_json::from_slice(bytes).map_err(|error| TopicValueError::new::<T>("JSON", &error))
            },
        }
    }

    /// Creates a topic whose messages use postcard, like requests and tasks. It is compact and fast, for
    /// applications that share the type.
    #[must_use]
    pub const fn postcard(filter: &'static str) -> Self {
        Self {
            filter: Cow::Borrowed(filter),
            encode: |value| match postcard::to_vec(value) {
                Ok(bytes) => Ok(bytes.into()),
                Err(error) => Err(TopicValueError::new::<T>("postcard", &error)),
            },
            decode: |bytes| {
                postcard::from_bytes(bytes).map_err(|_| {
                    TopicValueError::new::<T>("postcard", &"it is too short, or has other fields")
                })
            },
        }
    }
}

impl Topic<Bytes> {
    /// Creates a topic whose messages are raw bytes.
    #[must_use]
    pub const fn bytes(filter: &'static str) -> Self {
        Self {
            filter: Cow::Borrowed(filter),
            encode: |value| Ok(value.clone()),
            decode: |bytes| Ok(bytes.clone()),
        }
    }
}

impl Topic<String> {
    /// Creates a topic whose messages are plain UTF-8 text, without JSON's quotation marks.
    #[must_use]
    pub const fn text(filter: &'static str) -> Self {
        Self {
            filter: Cow::Borrowed(filter),
            encode: |value| Ok(Bytes::copy_from_slice(value.as_bytes())),
            decode: |bytes| match std::str::from_utf8(bytes) {
                Ok(text) => Ok(text.to_owned()),
                Err(error) => Err(TopicValueError::new::<String>("text", &error)),
            },
        }
    }
}

impl<T> Topic<T> {
    /// Returns a topic with the same type and encoding but a different filter, such as one specific topic
    /// name.
    #[must_use]
    pub fn at(&self, filter: impl Into<Cow<'static, str>>) -> Self {
        Self { filter: filter.into(), encode: self.encode, decode: self.decode }
    }

    /// Returns the topic filter.
    #[must_use]
    pub fn filter(&self) -> &str {
        &self.filter
    }

    pub(super) fn encode(&self, value: &T) -> Result<Bytes, TopicValueError> {
        (self.encode)(value)
    }

    pub(super) fn decoder(&self) -> Decode<T> {
        self.decode
    }
}

impl<T> Clone for Topic<T> {
    fn clone(&self) -> Self {
        self.at(self.filter.clone())
    }
}

impl<T> fmt::Debug for Topic<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic<{}>({:?})", type_name::<T>(), self.filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAT: Topic<f32> = Topic::json("plant/+/heat");

    #[test]
    fn values_round_trip_in_each_encoding() {
        let [json, postcard] = [HEAT, Topic::postcard("a")].map(|topic| {
            let bytes = topic.encode(&21.5).unwrap();
            assert_eq!((topic.decoder())(&bytes), Ok(21.5));
            bytes
        });
        assert_eq!((&json[..], postcard.len()), (&b"21.5"[..], 4));
        let text = Topic::text("a");
        assert_eq!((text.decoder())(&text.encode(&"on".to_owned()).unwrap()).unwrap(), "on");
    }

    #[test]
    fn decode_error_names_the_expected_type() {
        let error = (HEAT.decoder())(&Bytes::from_static(b"warm")).unwrap_err().to_string();
        assert!(error.contains("JSON for the type f32"), "{error}");
        assert!((Topic::text("a").decoder())(&Bytes::from_static(&[0xff])).is_err());
    }
}
