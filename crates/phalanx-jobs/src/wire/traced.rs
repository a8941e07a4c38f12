//! Traced frames: a 25-byte trace context, followed by the body of the corresponding plain frame.
//!
//! A node that does not support tracing can therefore be sent the plain frame. The trace ends there, but the
//! call still works.

use phalanx_base::TraceParent;

use super::encoding::encode;
use super::{Call, DecodeError, EventEntry, Forward, Frame, GatewayCall, Kind};

/// The first wire version that supports traced frames.
pub(crate) const TRACES_SINCE: u16 = 5;

/// Each traced frame kind, paired with the plain kind that it wraps.
const KINDS: [(Kind, Kind); 4] = [
    (Kind::TracedCall, Kind::Call),
    (Kind::TracedEvent, Kind::Event),
    (Kind::TracedForward, Kind::Forward),
    (Kind::TracedGatewayCall, Kind::GatewayCall),
];

/// A traced frame, split into its trace context and the plain frame.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TracedFrame {
    /// The trace, and the span that sent the frame.
    pub trace: TraceParent,
    /// The frame without its trace context.
    pub frame: Frame,
}

impl TracedFrame {
    /// Splits a traced frame into its trace context and the plain frame.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the frame is not of a traced kind or has no valid trace context.
    pub fn open(frame: &Frame) -> Result<Self, DecodeError> {
        let Some((kind, plain)) = KINDS.iter().find(|(traced, _)| *traced as u8 == frame.kind) else {
            return Err(DecodeError::UnknownKind(frame.kind));
        };
        let trace = frame.body.first_chunk().and_then(|bytes| TraceParent::from_bytes(bytes).ok());
        let trace = trace.ok_or(DecodeError::Body(*kind))?;
        let body = frame.body.slice(TraceParent::BYTES..);
        Ok(Self { trace, frame: Frame { kind: *plain as u8, body } })
    }
}

macro_rules! traced {
    ($($type:ident as $kind:ident),*) => {$(
        impl $type {
            #[doc = concat!("Encodes this message with a trace context, as a [`Kind::", stringify!($kind), "`] frame. The peer must support wire version 5.")]
            #[must_use]
            pub fn to_traced_frame(&self, trace: &TraceParent) -> Frame {
                encode(Kind::$kind, &(trace.to_bytes(), self))
            }
        }
    )*};
}

traced!(
    Call as TracedCall,
    EventEntry as TracedEvent,
    Forward as TracedForward,
    GatewayCall as TracedGatewayCall
);
