//! A single type for all messages within a session and between control nodes.

use phalanx_base::Fence;

use super::encoding::{decode, encode};
use super::{
    Ack, Attach, Attached, Beat, Call, Cancel, Declined, DecodeError, Ending, EventEntry, Forward,
    ForwardCancel, ForwardOutcome, Frame, Gauge, Kind, List, Listed, Locate, Located, Nack, Offer, OutcomeOf,
    Redirect, Release, Report, StandDown, Stranded, TaskSnapshot, Wanted,
};

macro_rules! messages {
    ($($name:ident($body:ty)),* $(,)?) => {
        /// A postcard-encoded message within a session or between control nodes.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Message { $(
            #[doc = concat!("See [`Kind::", stringify!($name), "`].")]
            $name($body),
        )* }

        impl Message {
            /// Returns the message's kind.
            #[must_use]
            pub fn kind(&self) -> Kind {
                match self { $(Self::$name(_) => Kind::$name,)* }
            }

            /// Encodes the message as a frame.
            #[must_use]
            pub fn to_frame(&self) -> Frame {
                match self { $(Self::$name(body) => encode(Kind::$name, body),)* }
            }

            /// Decodes a message from a frame.
            ///
            /// # Errors
            ///
            /// Returns a [`DecodeError`] if the frame's kind is not a message kind, or its body cannot be
            /// decoded.
            pub fn from_frame(frame: &Frame) -> Result<Self, DecodeError> {
                $(if frame.kind == Kind::$name as u8 {
                    return decode(Kind::$name, &frame.body).map(Self::$name);
                })*
                Err(DecodeError::UnknownKind(frame.kind))
            }
        }

        $(impl From<$body> for Message {
            fn from(body: $body) -> Self {
                Self::$name(body)
            }
        })*
    };
}

messages! {
    Attach(Attach), Attached(Attached), TaskSnapshot(TaskSnapshot), Nack(Nack), Redirect(Redirect), Release(Release),
    StandDown(StandDown), Beat(Beat), Report(Report), Gauge(Gauge), Stranded(Stranded), Ack(Ack), Call(Call), Cancel(Cancel), Outcome(OutcomeOf),
    Event(EventEntry), Forward(Forward), ForwardCancel(ForwardCancel), ForwardOutcome(ForwardOutcome), Locate(Locate),
    Located(Located), Wanted(Wanted), Offer(Offer), Declined(Declined), List(List),
    Listed(Listed), Ending(Ending),
}

impl Message {
    /// Returns the message's fence, if its kind carries one.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        match self {
            Self::Attached(body) => Some(body.fence),
            Self::TaskSnapshot(body) => Some(body.fence),
            Self::Release(body) => Some(body.fence),
            Self::StandDown(body) => Some(body.fence),
            Self::Beat(body) => Some(body.fence),
            Self::Report(body) => Some(body.fence),
            Self::Gauge(body) => Some(body.fence),
            Self::Ack(body) => Some(body.fence),
            Self::Call(body) => Some(body.fence),
            Self::Event(body) => Some(body.fence),
            Self::Ending(body) => Some(body.fence),
            _ => None,
        }
    }
}
