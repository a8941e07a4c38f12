//! The postcard encoding of messages.

use bytes::Bytes;
use postcard::SerializerError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DecodeError, Frame, Kind};

/// The size up to which a value is serialized on the stack and then copied to the heap with a single
/// allocation.
const SMALL_BYTES: usize = 512;

/// Serializes a value with postcard.
pub(crate) fn to_bytes<T: Serialize>(value: &T) -> Result<Bytes, SerializerError<!, !>> {
    let mut small = [0; SMALL_BYTES];
    match postcard::to_slice(value, &mut small) {
        Ok(bytes) => Ok(Bytes::copy_from_slice(bytes)),
        // The buffer may only be too small. Any other error recurs.
        Err(_) => postcard::to_vec(value).map(Bytes::from),
    }
}

pub(super) fn encode<T: Serialize>(kind: Kind, body: &T) -> Frame {
    let body = to_bytes(body).expect("messages contain only numbers, strings and bytes, which always encode");
    Frame { kind: kind as u8, body }
}

pub(super) fn decode<T: DeserializeOwned>(kind: Kind, body: &[u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        _ => Err(DecodeError::Body(kind)),
    }
}
