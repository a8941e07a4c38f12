//! The session between a control node and a worker. Both ends run the same state machine.
//!
//! A session tracks which frames the peer may currently send, under which fence, and when the peer has timed
//! out. The layer above interprets the frames: the worker's core on one end, and the proxy on the other.
//!
//! Call [`Session::admit`] for each frame, [`Session::handle_timeout`] when [`Session::poll_timeout`] has passed, and
//! [`Session::grant`] or [`Session::retire`] when the fence is decided. The caller owns the clock.

use std::time::{Duration, Instant};

use phalanx_base::{Boot, Fence, Lane, NodeId, Role};

use crate::config::{Config, LINGER};
use crate::wire::{DecodeError, Direction, Frame, Kind, Message, rule};

/// A node-local number for a link. Each new link of this node gets a higher number. The transport assigns the
/// number, which need not equal the transport's own link ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkNumber(pub u64);

/// The link that a session runs over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionLink {
    number: LinkNumber,
    /// Whether the link also carries other traffic, so that it stays open even if no control node claims the
    /// worker.
    is_shared: bool,
}

impl SessionLink {
    /// Describes the link to a worker. `worker` is the role of the worker's node. If that is a control node,
    /// the link also carries other traffic.
    #[must_use]
    pub fn new(number: LinkNumber, worker: Role) -> Self {
        Self { number, is_shared: worker == Role::Control }
    }
}

/// Creates a `SessionLink` from the link's number and a flag that says whether the link is shared with other
/// traffic.
impl From<(LinkNumber, bool)> for SessionLink {
    fn from((number, is_shared): (LinkNumber, bool)) -> Self {
        Self { number, is_shared }
    }
}

/// Which end of a session this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The control node's end, which is the worker's proxy.
    Control,
    /// The worker's end of the session.
    Worker,
}

/// How long a worker waits for a heartbeat before it sends its status report anyway, as a multiple of the
/// heartbeat interval.
///
/// Workers normally report in reply to a heartbeat, so the control node can make many of them report at the
/// same time. This saves the control node work: a batch of a dozen datagrams costs little more than three
/// separate ones.
const UNPROMPTED_REPORT_FACTOR: f64 = 1.1;

/// The first wire version in which a control node treats link-level acknowledgements as signs of life.
const ACKNOWLEDGED_SINCE: u16 = 7;

/// The stage of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The worker has not granted a fencing token yet.
    Opening,
    /// The session holds the worker's current fencing token.
    Granted(Fence),
    /// The session's fencing token has been superseded by a newer one. Replies are still accepted until the
    /// given time.
    Retired(Fence, Instant),
}

/// A protocol violation by a session's peer. The link must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The frame cannot be decoded as a message.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The message arrived on the wrong lane.
    #[error("{0:?} message arrived on the wrong lane ({1:?})")]
    WrongLane(Kind, Lane),
    /// The peer's role does not permit it to send this kind of message.
    #[error("the peer is not permitted to send {0:?} messages")]
    NotPermitted(Kind),
    /// The message is not valid in the session's current state.
    #[error("{0:?} message is not valid in the session's current state")]
    OutOfOrder(Kind),
    /// The message exceeds the size limit for its kind.
    #[error("{0:?} message exceeds its size limit")]
    TooLarge(Kind),
    /// The peer exceeded its flow control window.
    #[error("the peer sent more than its window allows")]
    Flood,
}

/// A valid frame from the peer: either a message to handle, or a stale one to ignore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admitted {
    /// A decoded message that should be handled.
    Message(Message),
    /// A message whose fence is not the current one. It should be ignored.
    Stale(Kind),
}

/// The action required when a session's timer expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionTimeout {
    /// Send a heartbeat or report to the peer.
    Beat,
    /// The peer has timed out.
    Lost,
    /// The session's fencing token is no longer current, and the grace period for delivering its last replies
    /// has ended.
    Ended,
}

/// One end of a session between a control node and a worker. It validates frames and tracks heartbeats. See
/// the module documentation for the order of calls.
#[derive(Debug)]
pub struct Session {
    side: Side,
    peer: Boot,
    link: SessionLink,
    stage: Stage,
    /// The highest fencing token that this session has held. A message with this token or an older one has
    /// merely arrived late, and is not a protocol violation.
    highest_fence: Option<Fence>,
    last_seen_at: Instant,
    next_heartbeat_at: Instant,
    /// How long this end of the session waits before it sends a heartbeat or report on its own initiative.
    heartbeat_interval: Duration,
    silence_max: Duration,
    /// The wire version that both ends agreed on.
    wire: u16,
    /// The number of acknowledgements received from the peer's process, if the link provides them.
    acknowledged: Option<u64>,
}

impl Session {
    /// Creates a session over `link`. The session has no fencing token yet.
    ///
    /// The first heartbeat is offset by a hash of the worker's name, so sessions that open together do not
    /// send heartbeats together.
    ///
    /// If the link also carries other traffic, the session never times out while the worker is unclaimed, and
    /// it reopens after losing its fencing token.
    #[must_use]
    pub fn new(
        now: Instant,
        side: Side,
        peer: Boot,
        worker: &NodeId,
        link: impl Into<SessionLink>,
        config: &Config,
    ) -> Self {
        let heartbeat_interval = match side {
            Side::Control => config.beat_interval,
            Side::Worker => config.beat_interval.mul_f64(UNPROMPTED_REPORT_FACTOR),
        };
        Self {
            side,
            peer,
            link: link.into(),
            stage: Stage::Opening,
            highest_fence: None,
            last_seen_at: now,
            next_heartbeat_at: now + heartbeat_interval.mul_f64(phase(worker)),
            heartbeat_interval,
            silence_max: config.silence_max,
            wire: 1,
            acknowledged: None,
        }
    }

    /// Sets the wire version that both ends agreed on. The default is 1.
    pub fn set_wire(&mut self, wire: u16) {
        self.wire = wire;
    }

    /// Returns the wire version that both ends agreed on.
    #[must_use]
    pub fn wire(&self) -> u16 {
        self.wire
    }

    /// Records the total number of acknowledgements received from the peer's process over the link. An
    /// increase counts as a sign of life.
    pub fn handle_acknowledged(&mut self, now: Instant, count: u64) {
        let before = self.acknowledged.replace(count);
        if self.is_acknowledged() && self.fence().is_some() && before.is_some_and(|before| before < count) {
            self.last_seen_at = now;
        }
    }

    /// Returns whether the link's transport-level acknowledgements count as replies to heartbeats. If they
    /// do, a worker with nothing to report need not reply. They never count on a link that also carries other
    /// traffic, because they could be for that traffic.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        self.wire >= ACKNOWLEDGED_SINCE && self.acknowledged.is_some() && !self.link.is_shared
    }

    /// Resets the session to the `Opening` stage, so that the control node can claim the worker again. Also
    /// restarts the timeout for hearing from the peer.
    pub fn reopen(&mut self, now: Instant) {
        self.stage = Stage::Opening;
        self.last_seen_at = now;
    }

    /// Returns the name and generation of the peer.
    #[must_use]
    pub fn peer(&self) -> &Boot {
        &self.peer
    }

    /// Returns the link that the session runs over.
    #[must_use]
    pub fn link(&self) -> LinkNumber {
        self.link.number
    }

    /// Returns the worker's current fencing token if this session holds it.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        match self.stage {
            Stage::Granted(fence) => Some(fence),
            Stage::Opening | Stage::Retired(..) => None,
        }
    }

    /// Returns whether the session's fencing token has been superseded, so that the session now carries only
    /// replies.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        matches!(self.stage, Stage::Retired(..))
    }

    /// Returns whether no control node has claimed the worker over this session yet. Always `false` if the
    /// session's link is shared.
    #[must_use]
    pub fn is_unclaimed(&self) -> bool {
        self.stage == Stage::Opening && !self.link.is_shared
    }

    /// Records that the session now holds the fencing token `fence`.
    pub fn grant(&mut self, now: Instant, fence: Fence) {
        self.stage = Stage::Granted(fence);
        self.highest_fence = self.highest_fence.max(Some(fence));
        self.last_seen_at = now;
        if self.side == Side::Worker {
            // The worker has just sent its full state, so no report is due yet.
            self.next_heartbeat_at = now + self.heartbeat_interval;
        }
    }

    /// Records that the session's fencing token is no longer current. Replies are still allowed on the
    /// session for [`LINGER`].
    pub fn retire(&mut self, now: Instant) {
        if let Stage::Granted(fence) = self.stage {
            self.stage = Stage::Retired(fence, now + LINGER);
        }
    }

    /// Keeps a retired session (one whose fencing token was superseded) open for another [`LINGER`], because
    /// something is still in flight on it.
    pub fn linger(&mut self, now: Instant) {
        if let Stage::Retired(fence, _) = self.stage {
            self.stage = Stage::Retired(fence, now + LINGER);
        }
    }

    /// Validates a frame from the peer against the table of message rules, and decodes it only if it passes.
    ///
    /// # Errors
    ///
    /// Returns a [`Violation`] if the frame is invalid. The frame has then had no effect, and the caller must
    /// close the link.
    pub fn admit(&mut self, now: Instant, lane: Lane, frame: &Frame) -> Result<Admitted, Violation> {
        self.admit_with(now, lane, frame, Message::from_frame)
    }

    /// Validates a frame like [`admit`](Self::admit), and decodes it with `decode`.
    pub(crate) fn admit_with(
        &mut self,
        now: Instant,
        lane: Lane,
        frame: &Frame,
        decode: impl FnOnce(&Frame) -> Result<Message, DecodeError>,
    ) -> Result<Admitted, Violation> {
        let Some(rule) = rule(frame.kind) else {
            return Err(DecodeError::UnknownKind(frame.kind).into());
        };
        if rule.lane != lane {
            return Err(Violation::WrongLane(rule.kind, lane));
        }

        let from_peer = match self.side {
            Side::Control => Direction::ToControl,
            Side::Worker => Direction::ToWorker,
        };
        if rule.direction != from_peer {
            return Err(Violation::NotPermitted(rule.kind));
        }
        if frame.body.len() > rule.bytes_max {
            return Err(Violation::TooLarge(rule.kind));
        }

        let message = decode(frame)?;
        if rule.fenced && message.fence() != self.fence() {
            return match self.stage {
                // Lanes are not ordered relative to each other, so a message under an older fence can arrive
                // after the session has reopened.
                Stage::Opening if message.fence() > self.highest_fence => {
                    Err(Violation::OutOfOrder(rule.kind))
                }
                Stage::Opening | Stage::Granted(_) | Stage::Retired(..) => Ok(Admitted::Stale(rule.kind)),
            };
        }

        self.last_seen_at = now;
        if rule.kind == Kind::Beat {
            self.schedule_report(now);
        }
        Ok(Admitted::Message(message))
    }

    /// Schedules a report in reply to a heartbeat. Skips the report if one was sent recently, or if the
    /// link's own acknowledgement counts as the reply.
    fn schedule_report(&mut self, now: Instant) {
        if self.is_acknowledged() {
            self.next_heartbeat_at = now + self.heartbeat_interval;
            return;
        }
        let since_last_report =
            self.heartbeat_interval.saturating_sub(self.next_heartbeat_at.saturating_duration_since(now));
        if since_last_report > self.heartbeat_interval / 2 {
            self.next_heartbeat_at = now;
        }
    }

    /// Returns when the last sign of life arrived from the peer.
    pub(crate) fn last_seen_at(&self) -> Instant {
        self.last_seen_at
    }

    /// Returns when to call [`Session::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.stage {
            Stage::Opening if self.link.is_shared => None,
            Stage::Opening => Some(self.last_seen_at + self.silence_max),
            Stage::Granted(_) => Some(self.next_heartbeat_at.min(self.last_seen_at + self.silence_max)),
            Stage::Retired(_, until) => Some(until),
        }
    }

    /// Returns the next action that is due, if any. Call this repeatedly until it returns `None`.
    pub fn handle_timeout(&mut self, now: Instant) -> Option<SessionTimeout> {
        match self.stage {
            Stage::Retired(_, until) if now < until => None,
            Stage::Opening if self.link.is_shared => None,
            Stage::Retired(..) if self.link.is_shared => {
                self.reopen(now);
                None
            }
            Stage::Retired(..) => Some(SessionTimeout::Ended),
            _ if now >= self.last_seen_at + self.silence_max => Some(SessionTimeout::Lost),
            Stage::Granted(_) if now >= self.next_heartbeat_at => {
                // A slightly late heartbeat does not shift the schedule. Missed heartbeats are skipped.
                let next = self.next_heartbeat_at + self.heartbeat_interval;
                self.next_heartbeat_at = if next > now { next } else { now + self.heartbeat_interval };
                Some(SessionTimeout::Beat)
            }
            Stage::Opening | Stage::Granted(_) => None,
        }
    }
}

/// Returns a fraction from 0 to 1 that depends only on the worker's name. FNV-1a is good enough to spread out
/// heartbeats.
fn phase(worker: &NodeId) -> f64 {
    let hash = worker
        .as_str()
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    f64::from(hash) / f64::from(u32::MAX)
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests;
