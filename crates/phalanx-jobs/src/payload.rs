//! Serialization of job class messages. A type that uses serde features that need field names is rejected at
//! the sender.

use std::any::type_name;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use postcard::ser_flavors::Slice;
use postcard::{DeserializerError, SerializerError};

use crate::class::Payload;
use crate::encoder::{Skipped, write};
use crate::outcome::{Reason, truncate_reason};
use crate::wire::PAYLOAD_BYTES_MAX;

const CANNOT_TRAVEL: &str = Reason::CANNOT_TRAVEL;

/// Why a job class's value cannot be serialized for the wire.
///
/// Values are encoded with the `postcard` crate, which writes fields in order and without names. Serde
/// features that rely on field names are therefore unsupported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PayloadError {
    /// A struct skipped a field, usually because of `#[serde(skip_serializing_if = "…")]`.
    #[error(
        "`{message}{CANNOT_TRAVEL}`{owner}` skips its field `{field}`, but the wire format has no field \
         names; remove `#[serde(skip_serializing_if = \"…\")]` from the field"
    )]
    FieldLeftOut {
        /// The type name of the value being sent.
        message: &'static str,
        /// The struct or variant that skipped the field. This is the value itself or a type nested in it.
        owner: &'static str,
        /// The name of the skipped field.
        field: &'static str,
    },
    /// A sequence or map has no known length, usually because of `#[serde(flatten)]`.
    #[error(
        "`{message}{CANNOT_TRAVEL}it contains a sequence or map of unknown length; remove \
         `#[serde(flatten)]`, or collect the iterator before serializing it"
    )]
    LengthUnknown {
        /// The type name of the value being sent.
        message: &'static str,
    },
    /// The type can be deserialized only from a self-describing format. This applies to `#[serde(untagged)]`,
    /// `#[serde(tag = "…")]` and `serde_json::Value`.
    #[error(
        "`{message}{CANNOT_TRAVEL}it needs a self-describing format such as JSON; remove \
         `#[serde(untagged)]` and `#[serde(tag = \"…\")]` from it and its nested types, and send any \
         `serde_json::Value` as a string"
    )]
    NotReadable {
        /// The type name of the value being sent.
        message: &'static str,
    },
    /// The type's `Serialize` implementation returned an error.
    #[error("`{message}{CANNOT_TRAVEL}its `Serialize` implementation failed: {reason}")]
    Refused {
        /// The type name of the value being sent.
        message: &'static str,
        /// The serializer's error message.
        reason: String,
    },
    /// The value is too large for one message.
    #[error(
        "`{message}{CANNOT_TRAVEL}its {bytes} bytes exceed the limit of {bytes_max}; send them as a transfer"
    )]
    TooLarge {
        /// The type name of the value being sent.
        message: &'static str,
        /// The encoded size in bytes.
        bytes: usize,
        /// The size limit in bytes.
        bytes_max: usize,
    },
}

impl From<PayloadError> for Reason {
    fn from(error: PayloadError) -> Self {
        match error {
            PayloadError::TooLarge { bytes, bytes_max, .. } => {
                Self::TooLarge { bytes: bytes as u64, bytes_max: bytes_max as u64 }
            }
            error => Self::Panicked(truncate_reason(&error.to_string())),
        }
    }
}

/// Checks that a value can be serialized for the wire and deserialized again. Intended for the tests of a job
/// class.
///
/// ```
/// use phalanx_jobs::{PayloadError, check_payload};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// struct Frame {
///     number: u32,
///     #[serde(skip_serializing_if = "Option::is_none")]
///     title: Option<String>,
/// }
///
/// assert!(check_payload(&Frame { number: 1, title: Some("First".to_owned()) }).is_ok());
/// let error = check_payload(&Frame { number: 2, title: None }).unwrap_err();
/// assert!(matches!(error, PayloadError::FieldLeftOut { field: "title", .. }));
/// ```
///
/// # Errors
///
/// The [`PayloadError`] names the type and the attribute that is the likely cause.
pub fn check_payload<T: Payload>(value: &T) -> Result<(), PayloadError> {
    let bytes = encode(value)?;
    read_back::<T>(&bytes)
}

/// The size up to which a value is serialized on the stack and then copied to the heap with a single
/// allocation.
const SMALL_BYTES: usize = 512;

/// Serializes a value for the wire. A type that cannot be deserialized is detected only at the receiver.
pub(crate) fn encode<T: Payload>(value: &T) -> Result<Bytes, PayloadError> {
    let mut small = [0; SMALL_BYTES];
    if let Ok(bytes) = write(value, Slice::new(&mut small)) {
        return Ok(Bytes::copy_from_slice(bytes));
    }
    // The first attempt may have failed only because the buffer was too small, so retry on the heap.
    let message = type_name::<T>();
    let bytes = write(value, Vec::new()).map_err(|error| match error {
        (_, Some(Skipped { owner, field })) => PayloadError::FieldLeftOut { message, owner, field },
        (SerializerError::SeqLengthUnknown, None) => PayloadError::LengthUnknown { message },
        (error, None) => PayloadError::Refused { message, reason: error.to_string() },
    })?;
    if bytes.len() > PAYLOAD_BYTES_MAX {
        return Err(PayloadError::TooLarge { message, bytes: bytes.len(), bytes_max: PAYLOAD_BYTES_MAX });
    }
    Ok(bytes.into())
}

/// Deserializes `bytes` in the same way as the receiver will, to detect types that need a self-describing
/// format. Other deserialization errors are ignored, because the sender's `Deserialize` implementation may be
/// just a stub if only the receiver reads the type.
fn read_back<T: Payload>(bytes: &[u8]) -> Result<(), PayloadError> {
    let read = catch_unwind(AssertUnwindSafe(|| postcard::from_bytes::<T>(bytes).err()));
    match read {
        Ok(Some(error)) if needs_field_names(&error) => Err(not_readable::<T>()),
        _ => Ok(()),
    }
}

/// Returns whether deserialization has failed because the type needs a self-describing format.
pub(crate) fn needs_field_names<P, F>(error: &DeserializerError<P, F>) -> bool {
    use DeserializerError::{UnsupportedDeserAny, UnsupportedDeserIdent, UnsupportedDeserIgnoredAny};
    matches!(error, UnsupportedDeserAny | UnsupportedDeserIdent | UnsupportedDeserIgnoredAny)
}

/// Returns the error for a type that postcard cannot deserialize.
pub(crate) fn not_readable<T>() -> PayloadError {
    PayloadError::NotReadable { message: type_name::<T>() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize, Serializer};

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Unit,
        New(Option<u8>),
        Tuple(i64, char),
        Fields { name: String, of: Vec<Kind> },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct All {
        kinds: Vec<Kind>,
        map: BTreeMap<String, (f32, f64, bool)>,
        unit: (),
        numbers: (i8, i16, i32, i128, u8, u16, u32, u64, u128),
        #[serde(skip)]
        kept: u8,
        #[serde(default, rename = "other", with = "as_text")]
        text: u64,
    }

    /// Serializes through `Display`, as many types do, including chrono's dates.
    mod as_text {
        use serde::de::Error;
        use serde::{Deserialize, Deserializer, Serializer};

        pub(super) fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_str(value)
        }

        pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
            String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
        }
    }

    fn all(length: usize) -> All {
        let name = "n".repeat(length);
        All {
            kinds: vec![
                Kind::Unit,
                Kind::New(None),
                Kind::New(Some(7)),
                Kind::Tuple(-3, 'ß'),
                Kind::Fields { name, of: vec![Kind::Unit] },
            ],
            map: [("key".to_owned(), (0.5, -2.25, true))].into(),
            unit: (),
            numbers: (-1, -2, -3, i128::MIN, 4, 5, 6, u64::MAX, u128::MAX),
            kept: 0,
            text: 1_234_567_890,
        }
    }

    /// The encoder's output equals postcard's and round-trips. The lengths vary so that the end of the stack
    /// buffer falls inside each field in turn.
    #[test]
    fn encoding_matches_postcard() {
        for length in 300..600 {
            let value = all(length);
            let bytes = encode(&value).unwrap();
            assert_eq!(bytes, postcard::to_vec(&value).unwrap(), "{length}");
            assert_eq!(postcard::from_bytes::<All>(&bytes).unwrap(), value);
        }
    }

    #[derive(Serialize, Deserialize)]
    struct Sparse {
        #[serde(skip_serializing_if = "Option::is_none")]
        title: Option<u8>,
        number: u8,
    }

    #[derive(Serialize, Deserialize)]
    enum Sparser {
        Fields {
            #[serde(skip_serializing_if = "Vec::is_empty")]
            list: Vec<u8>,
        },
    }

    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        inner: BTreeMap<String, u8>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Either {
        Number(u8),
        Text(String),
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Number { value: u8 },
    }

    fn assert_rejected<T: Payload>(value: &T, fragments: &[&str]) {
        let error = check_payload(value).unwrap_err();
        let text = error.to_string();
        for fragment in [&[type_name::<T>()], fragments].concat() {
            assert!(text.contains(fragment), "{fragment} is missing: {text}");
        }
        let fails_only_on_decode = matches!(error, PayloadError::NotReadable { .. });
        assert_eq!(encode(value).err(), (!fails_only_on_decode).then_some(error.clone()));
        let reason = Reason::from(error).to_string();
        assert!(reason.starts_with('`') && reason.contains(type_name::<T>()), "{reason}");
    }

    #[test]
    fn unsupported_types_are_rejected_with_type_and_attribute() {
        assert_rejected(&Sparse { title: None, number: 1 }, &["`Sparse`", "`title`", "skip_serializing_if"]);
        assert_rejected(
            &Some(vec![Sparser::Fields { list: vec![] }]),
            &["`Fields`", "`list`", "skip_serializing_if"],
        );
        assert_rejected(&Flat { inner: BTreeMap::new() }, &["flatten"]);
        assert_rejected(&vec![Either::Number(1)], &["untagged"]);
        assert_rejected(&Either::Text("a".to_owned()), &["untagged"]);
        assert_rejected(&Tagged::Number { value: 1 }, &["tag ="]);
        assert!(encode(&Sparse { title: Some(1), number: 1 }).is_ok());
    }

    #[test]
    fn oversized_value_reports_its_size() {
        let bytes = u64::try_from(PAYLOAD_BYTES_MAX).unwrap() + 3;
        let error = encode(&"a".repeat(PAYLOAD_BYTES_MAX)).unwrap_err();
        assert!(error.to_string().contains("send them as a transfer"), "{error}");
        assert_eq!(Reason::from(error), Reason::TooLarge { bytes, bytes_max: bytes - 3 });
    }

    /// Encoding a value must succeed without deserializing it. If only the worker ever deserializes a type,
    /// the caller might have just a stub for its `Deserialize` implementation.
    #[test]
    fn type_that_only_receiver_can_decode_is_sent() {
        struct Stub;
        impl Serialize for Stub {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_u8(1)
            }
        }
        impl<'de> Deserialize<'de> for Stub {
            fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
                panic!("only the worker deserializes this type");
            }
        }
        assert_eq!(encode(&Stub).unwrap()[..], [1]);
    }
}
