//! Calls with an extension list. The list follows the body of a `Call`, `Forward` or `GatewayCall` frame, traced
//! or not, and extends to the end of the frame. Only a call that starts a task may have one.

use serde::de::DeserializeOwned;

use super::{Call, DecodeError, Forward, Frame, GatewayCall, Kind, Message, PAYLOAD_BYTES_MAX, Verb};
use crate::extensions::Extensions;
use crate::outcome::Reason;

/// The first wire version that supports extension lists.
const EXTENSIONS_SINCE: u16 = 8;

impl Verb {
    /// Returns the bytes to [append](Frame::append) to this verb's frame for a peer with the version `wire`.
    /// Optional extensions are dropped if the peer does not support the list.
    ///
    /// # Errors
    /// Returns the reason to refuse the call with: the peer cannot receive a critical extension, or the task's
    /// input and the list together exceed the size limit.
    #[inline]
    pub(crate) fn suffix<'a>(&self, list: &'a Extensions, wire: u16) -> Result<&'a [u8], Reason> {
        match self {
            Verb::Start { .. } if wire < EXTENSIONS_SINCE => {
                list.check(&[]).map(|()| &[][..]).map_err(|_| Reason::NotSupported)
            }
            Verb::Start { body, .. } if !list.is_empty() => match body.len() + list.as_bytes().len() {
                0..=PAYLOAD_BYTES_MAX => Ok(list.as_bytes()),
                bytes => Err(Reason::TooLarge { bytes: bytes as u64, bytes_max: PAYLOAD_BYTES_MAX as u64 }),
            },
            _ => Ok(&[]),
        }
    }
}

impl Frame {
    #[inline]
    pub(crate) fn append(self, suffix: &[u8]) -> Self {
        if suffix.is_empty() { self } else { Self { body: [&self.body, suffix].concat().into(), ..self } }
    }
}

impl Message {
    /// Decodes a frame like [`from_frame`](Self::from_frame), and stores its extension list in `list`.
    #[inline]
    pub(crate) fn from_extended_frame(frame: &Frame, list: &mut Extensions) -> Result<Self, DecodeError> {
        if frame.kind == Kind::Call as u8 {
            decode(Kind::Call, frame, list, |call: &Call| &call.verb).map(Self::Call)
        } else if frame.kind == Kind::Forward as u8 {
            decode(Kind::Forward, frame, list, |call: &Forward| &call.verb).map(Self::Forward)
        } else {
            Self::from_frame(frame)
        }
    }
}

impl GatewayCall {
    /// Decodes a frame like [`from_frame`](Self::from_frame), and stores its extension list in `list`.
    pub(crate) fn from_extended_frame(frame: &Frame, list: &mut Extensions) -> Result<Self, DecodeError> {
        if frame.kind != Kind::GatewayCall as u8 {
            return Err(DecodeError::UnknownKind(frame.kind));
        }
        decode(Kind::GatewayCall, frame, list, |call: &Self| &call.verb)
    }
}

fn decode<T: DeserializeOwned>(
    kind: Kind,
    frame: &Frame,
    list: &mut Extensions,
    verb: impl Fn(&T) -> &Verb,
) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(&frame.body) {
        Ok((call, [])) => Ok(call),
        Ok((call, rest)) if matches!(verb(&call), Verb::Start { .. }) => {
            *list = Extensions::decode(rest).map_err(|_| DecodeError::Body(kind))?;
            Ok(call)
        }
        _ => Err(DecodeError::Body(kind)),
    }
}

#[cfg(test)]
mod tests;
