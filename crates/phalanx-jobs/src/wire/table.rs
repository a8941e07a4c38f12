//! The table of frame rules. For each kind of frame, it gives the lane, the permitted sender, whether the
//! current fence is required, and the size limit.

use phalanx_base::{Lane, TraceParent};

use super::{
    CHECKPOINT_BYTES_MAX, CHUNK_BYTES_MAX, NEWS_BYTES_MAX, PAYLOAD_BYTES_MAX, TOPICS_PIECE_BYTES_MAX,
};

/// The end of a stream or session that may send a kind of frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The frame is sent from the control node to the worker in a session.
    ToWorker,
    /// From a session's worker to its control node.
    ToControl,
    /// From one control node to another.
    BetweenControls,
    /// Only the end that opened the stream may send the frame.
    Opener,
    /// The frame can be sent by either end of the stream. The stream's opening frame determines which end.
    EitherEnd,
    /// From the end that accepted the stream.
    Answerer,
}

/// The rules for one kind of frame, which are checked before its body is decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameRule {
    /// The kind of frame that the rule applies to.
    pub kind: Kind,
    /// The lane (stream priority class) on which the frame must be sent.
    pub lane: Lane,
    /// The end that may send the frame.
    pub direction: Direction,
    /// Whether the frame is refused unless it carries its session's current fencing token.
    pub fenced: bool,
    /// The maximum size of the frame's body in bytes.
    pub bytes_max: usize,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $lane:ident, $direction:ident, $fenced:literal, $cap:expr;)*) => {
        /// The kinds of frames. A number is never reused for another meaning.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Kind { $($(#[$doc])* $name = $code,)* }

        /// The rules for all frames, one per kind. A kind without a rule is refused.
        pub const FRAME_RULES: &[FrameRule] = &[$(FrameRule {
            kind: Kind::$name,
            lane: Lane::$lane,
            direction: Direction::$direction,
            fenced: $fenced,
            bytes_max: $cap,
        },)*];
    };
}

/// The number of bytes reserved in a frame for the IDs, fencing tokens and lengths that surround its payload.
const ENVELOPE_BYTES: usize = 1 << 10;
/// The size limit for a traced message, including its trace context prefix.
const TRACED_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + ENVELOPE_BYTES + TraceParent::BYTES;
/// The size limit for small fixed messages that contain a few node IDs.
const SMALL_BYTES: usize = 1 << 10;
/// The size limit for messages that contain address lists or labels.
const MEDIUM_BYTES: usize = 16 << 10;

kinds! {
    /// The first frame of every stream, which states the stream's purpose.
    Opening = 1, Control, Opener, false, SMALL_BYTES;
    /// A control node's request to host a worker's proxy.
    Attach = 10, Control, ToWorker, false, MEDIUM_BYTES;
    /// A worker's reply that it accepts a control node as its owner. It carries the new fencing token.
    Attached = 11, Control, ToControl, false, MEDIUM_BYTES;
    /// The state of one task's event log, sent right after `Attached`.
    TaskSnapshot = 12, Control, ToControl, true, CHECKPOINT_BYTES_MAX + ENVELOPE_BYTES;
    /// A worker's refusal of a claim because it has another live owner.
    Nack = 13, Control, ToControl, false, SMALL_BYTES;
    /// A message that directs a worker to another control node.
    Redirect = 14, Control, ToWorker, false, MEDIUM_BYTES;
    /// The control node that owns a worker tells the worker that it is giving up ownership without a
    /// handover.
    Release = 15, Control, ToWorker, true, MEDIUM_BYTES;
    /// A worker tells its former owner that it has accepted a different control node as its owner.
    StandDown = 16, Control, ToControl, true, SMALL_BYTES;
    /// The owner's heartbeat.
    Beat = 17, Control, ToWorker, true, MEDIUM_BYTES;
    /// The worker's heartbeat and report.
    Report = 18, Control, ToControl, true, MEDIUM_BYTES;
    /// An acknowledgement that a task's events were handled up to a sequence number.
    Ack = 19, Control, ToWorker, true, CHECKPOINT_BYTES_MAX + ENVELOPE_BYTES;
    /// A worker's resource usage, sent when it has changed.
    Gauge = 20, Control, ToControl, true, SMALL_BYTES;
    /// A worker reports that it was redirected to a control node but cannot reach that node.
    Stranded = 21, Control, ToControl, false, SMALL_BYTES;
    /// A call for a worker. The session layer does not check the call's fencing token, so that the worker can
    /// still reply to a call whose token is stale.
    Call = 30, Request, ToWorker, false, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// The cancellation of a call whose caller went away.
    Cancel = 31, Request, ToWorker, false, SMALL_BYTES;
    /// The outcome of a call.
    Outcome = 32, Request, ToControl, false, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// A [`Kind::Call`] with a trace context. Added in wire version 5.
    TracedCall = 33, Request, ToWorker, false, TRACED_BYTES_MAX;
    /// One entry of a task's event log.
    Event = 40, Event, ToControl, true, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// A task's exit status, sent right before the last entry of its event log. Added in wire version 3.
    Ending = 41, Event, ToControl, true, MEDIUM_BYTES;
    /// A [`Kind::Event`] with a trace context. Added in wire version 5.
    TracedEvent = 42, Event, ToControl, true, TRACED_BYTES_MAX;
    /// One chunk of a transfer, as raw bytes.
    Chunk = 50, Bulk, EitherEnd, false, CHUNK_BYTES_MAX;
    /// The end of a transfer: its length and hash.
    TransferEnd = 51, Bulk, EitherEnd, false, SMALL_BYTES;
    /// The acceptance, completion or failure of a transfer.
    TransferReply = 52, Bulk, EitherEnd, false, SMALL_BYTES;
    /// A call forwarded to the control node that hosts the target worker.
    Forward = 60, Request, BetweenControls, false, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// The cancellation of a forwarded call whose caller went away.
    ForwardCancel = 61, Request, BetweenControls, false, SMALL_BYTES;
    /// The outcome of a forwarded call.
    ForwardOutcome = 62, Request, BetweenControls, false, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// Asks the receiving control node whether it hosts a given worker.
    Locate = 63, Request, BetweenControls, false, SMALL_BYTES;
    /// The reply to [`Kind::Locate`].
    Located = 64, Request, BetweenControls, false, SMALL_BYTES;
    /// Asks the receiving control node to hand a worker over to the sender.
    Wanted = 65, Request, BetweenControls, false, SMALL_BYTES;
    /// An owner's offer to hand over a worker.
    Offer = 66, Request, BetweenControls, false, PAYLOAD_BYTES_MAX;
    /// The refusal of a handover offer.
    Declined = 67, Request, BetweenControls, false, SMALL_BYTES;
    /// A request for one page of the workers that the receiver hosts.
    List = 68, Request, BetweenControls, false, SMALL_BYTES;
    /// The reply to [`Kind::List`]: one page of workers.
    Listed = 69, Request, BetweenControls, false, PAYLOAD_BYTES_MAX;
    /// A membership message that does not fit in a datagram. It is opaque to this crate.
    Gossip = 70, Control, BetweenControls, false, 1 << 20;
    /// A [`Kind::Forward`] with a trace context. Added in wire version 5.
    TracedForward = 71, Request, BetweenControls, false, TRACED_BYTES_MAX;
    /// A broadcast message for every node, which a control node sends to each of its peers.
    Published = 80, Event, Opener, false, NEWS_BYTES_MAX + ENVELOPE_BYTES;
    /// A metadata replication message between control nodes. It is opaque to this crate.
    Metadata = 81, Event, BetweenControls, false, 256 << 10;
    /// MQTT traffic between a worker and its control node. Added in wire version 4.
    TopicsPiece = 82, Event, EitherEnd, false, TOPICS_PIECE_BYTES_MAX + ENVELOPE_BYTES;
    /// A call to any worker from a client that is not a node.
    GatewayCall = 90, Request, Opener, false, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// The cancellation of a gateway call.
    GatewayCancel = 91, Request, Opener, false, SMALL_BYTES;
    /// The outcome of a gateway call.
    GatewayOutcome = 92, Request, Answerer, false, PAYLOAD_BYTES_MAX + ENVELOPE_BYTES;
    /// A [`Kind::GatewayCall`] with a trace context. Added in wire version 5.
    TracedGatewayCall = 93, Request, Opener, false, TRACED_BYTES_MAX;
}

/// Returns the rule for the frame kind with the code `kind`, or `None` if the code is unknown.
#[must_use]
pub fn rule(kind: u8) -> Option<&'static FrameRule> {
    FRAME_RULES.iter().find(|rule| rule.kind as u8 == kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_one_rule_and_a_size_limit() {
        for (at, rule) in FRAME_RULES.iter().enumerate() {
            assert!(FRAME_RULES[at + 1..].iter().all(|other| other.kind as u8 != rule.kind as u8));
            assert!(rule.bytes_max > 0 && rule.bytes_max <= TRACED_BYTES_MAX);
        }
        assert_eq!(rule(0), None);
    }

    #[test]
    fn workers_may_send_only_the_expected_kinds() {
        let may_send: Vec<Kind> = FRAME_RULES
            .iter()
            .filter(|rule| rule.direction == Direction::ToControl)
            .map(|rule| rule.kind)
            .collect();
        let expected = [
            Kind::Attached,
            Kind::TaskSnapshot,
            Kind::Nack,
            Kind::StandDown,
            Kind::Report,
            Kind::Gauge,
            Kind::Stranded,
            Kind::Outcome,
            Kind::Event,
            Kind::Ending,
            Kind::TracedEvent,
        ];
        assert_eq!(may_send, expected);
    }
}
