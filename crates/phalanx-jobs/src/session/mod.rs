//! One session between a control node and a worker: the same core on both ends.
//!
//! A session knows which frames its peer may send now, under which fence, and when the peer has been silent for too
//! long. What the frames mean is decided above: by the worker's core on one end, by the proxy on the other.
//!
//! Call [`Session::admit`] for each frame, [`Session::handle_timeout`] when [`Session::poll_timeout`] has passed, and
//! [`Session::grant`] or [`Session::retire`] when the fence is decided. The caller owns the clock.

use std::time::{Duration, Instant};

use phalanx_base::{Boot, Fence, Lane, NodeId, Role};

use crate::config::{Config, LINGER};
use crate::wire::{DecodeError, Direction, Frame, Kind, Message, rule};

/// A link, by a number that grows with each link of this node. The carrier gives it, and may have an id of its own beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkNumber(pub u64);

/// The link that a session runs over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionLink {
    number: LinkNumber,
    /// It carries more than the session, so that it stays when no control node claims the worker.
    is_shared: bool,
}

impl SessionLink {
    /// The link of a worker with this role: that of a control node's own worker is shared.
    #[must_use]
    pub fn new(number: LinkNumber, worker: Role) -> Self {
        Self { number, is_shared: worker == Role::Control }
    }
}

/// A link, and whether it is shared.
impl From<(LinkNumber, bool)> for SessionLink {
    fn from((number, is_shared): (LinkNumber, bool)) -> Self {
        Self { number, is_shared }
    }
}

/// Which end of a session this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The proxy's end.
    Control,
    /// The worker's end.
    Worker,
}

/// How many of its control node's intervals a worker waits before it reports without a beat. What it has to say goes with its
/// answer to a beat, so that the control node decides which workers report together: a dozen datagrams at once cost it hardly
/// more than three by themselves.
const UNASKED: f64 = 1.1;

/// The version of the wire since which a control node takes the acknowledgements of a link for signs of life.
const ACKNOWLEDGED_SINCE: u16 = 7;

/// How far a session is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// No fence yet.
    Opening,
    /// Under the present fence.
    Granted(Fence),
    /// The fence is another one's now; replies may still pass until then.
    Retired(Fence, Instant),
}

/// What a peer did that no correct peer does. The link is closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The frame is no message.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The message came on a lane that is not its own.
    #[error("a {0:?} came on lane {1:?}")]
    WrongLane(Kind, Lane),
    /// The message is not the peer's to send.
    #[error("a {0:?} is not for this peer to send")]
    NotPermitted(Kind),
    /// The message does not fit the state of the session.
    #[error("a {0:?} does not fit the state of the session")]
    OutOfOrder(Kind),
    /// The message is longer than its kind may be.
    #[error("a {0:?} is longer than its cap")]
    TooLarge(Kind),
    /// More was sent than was granted.
    #[error("the peer sent more than its window allows")]
    Flood,
}

/// A frame that may be acted upon, or one that came too late to matter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admitted {
    /// Act upon it.
    Message(Message),
    /// It carries a fence that is not the present one: ignore it.
    Stale(Kind),
}

/// What the passing of time asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionTimeout {
    /// Give a sign of life.
    Beat,
    /// The peer has been silent for too long.
    Lost,
    /// The replies of a retired session have had their time.
    Ended,
}

/// One session. See the module's page for the order of calls.
#[derive(Debug)]
pub struct Session {
    side: Side,
    peer: Boot,
    link: SessionLink,
    stage: Stage,
    /// The greatest fence this session has held: what still comes under it, or under one before it, is late and no lie.
    held: Option<Fence>,
    heard_at: Instant,
    beat_at: Instant,
    /// After how long this end beats of its own accord.
    beat_interval: Duration,
    silence_max: Duration,
    /// The version of the wire that both ends speak.
    wire: u16,
    /// How many acknowledgements of the peer's process have come over the link, if it has any.
    acknowledged: Option<u64>,
}

impl Session {
    /// A session over `link`, without a fence. The first beat is spread by the worker's id, so that a thousand
    /// sessions that open together do not beat together. Over a shared link an unclaimed session waits for ever, and a
    /// retired one opens again.
    #[must_use]
    pub fn new(
        now: Instant,
        side: Side,
        peer: Boot,
        worker: &NodeId,
        link: impl Into<SessionLink>,
        config: &Config,
    ) -> Self {
        let beat_interval = match side {
            Side::Control => config.beat_interval,
            Side::Worker => config.beat_interval.mul_f64(UNASKED),
        };
        Self {
            side,
            peer,
            link: link.into(),
            stage: Stage::Opening,
            held: None,
            heard_at: now,
            beat_at: now + beat_interval.mul_f64(phase(worker)),
            beat_interval,
            silence_max: config.silence_max,
            wire: 1,
            acknowledged: None,
        }
    }

    /// Both ends speak this version of the wire. Until that is told, it is the first.
    pub fn set_wire(&mut self, wire: u16) {
        self.wire = wire;
    }

    /// The version of the wire that both ends speak.
    #[must_use]
    pub fn wire(&self) -> u16 {
        self.wire
    }

    /// So many acknowledgements of the peer's process have come over the link. More of them than before are a sign of life.
    pub fn handle_acknowledged(&mut self, now: Instant, count: u64) {
        let before = self.acknowledged.replace(count);
        if self.is_acknowledged() && self.fence().is_some() && before.is_some_and(|before| before < count) {
            self.heard_at = now;
        }
    }

    /// Whether the link answers beats by itself, so that a worker without news need not. A link that carries more than the
    /// session says nothing about it.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        self.wire >= ACKNOWLEDGED_SINCE && self.acknowledged.is_some() && !self.link.is_shared
    }

    /// A claim starts, or starts anew: the peer gets the full time to answer.
    pub fn reopen(&mut self, now: Instant) {
        self.stage = Stage::Opening;
        self.heard_at = now;
    }

    /// The other end.
    #[must_use]
    pub fn peer(&self) -> &Boot {
        &self.peer
    }

    /// The link it runs over.
    #[must_use]
    pub fn link(&self) -> LinkNumber {
        self.link.number
    }

    /// The present fence, while the session holds it.
    #[must_use]
    pub fn fence(&self) -> Option<Fence> {
        match self.stage {
            Stage::Granted(fence) => Some(fence),
            Stage::Opening | Stage::Retired(..) => None,
        }
    }

    /// Whether the session has given its fence up and only carries replies.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        matches!(self.stage, Stage::Retired(..))
    }

    /// Whether no control node has claimed the worker over its link, which carries nothing else.
    #[must_use]
    pub fn is_unclaimed(&self) -> bool {
        self.stage == Stage::Opening && !self.link.is_shared
    }

    /// The session holds this fence from now on.
    pub fn grant(&mut self, now: Instant, fence: Fence) {
        self.stage = Stage::Granted(fence);
        self.held = self.held.max(Some(fence));
        self.heard_at = now;
        if self.side == Side::Worker {
            // It has just said all that there is to report.
            self.beat_at = now + self.beat_interval;
        }
    }

    /// The session's fence is not the present one any more; replies pass for [`LINGER`].
    pub fn retire(&mut self, now: Instant) {
        if let Stage::Granted(fence) = self.stage {
            self.stage = Stage::Retired(fence, now + LINGER);
        }
    }

    /// Something is still under way on a retired session: it stays for another [`LINGER`].
    pub fn linger(&mut self, now: Instant) {
        if let Stage::Retired(fence, _) = self.stage {
            self.stage = Stage::Retired(fence, now + LINGER);
        }
    }

    /// Checks a frame from the peer against the table of verbs, and decodes it only then.
    ///
    /// # Errors
    /// A [`Violation`]: close the link. Nothing of the frame has had an effect.
    pub fn admit(&mut self, now: Instant, lane: Lane, frame: &Frame) -> Result<Admitted, Violation> {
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
        let message = Message::from_frame(frame)?;
        if rule.fenced && message.fence() != self.fence() {
            return match self.stage {
                // Lanes overtake each other, so what was sent under a former fence may come after the session has opened anew.
                Stage::Opening if message.fence() > self.held => Err(Violation::OutOfOrder(rule.kind)),
                Stage::Opening | Stage::Granted(_) | Stage::Retired(..) => Ok(Admitted::Stale(rule.kind)),
            };
        }
        self.heard_at = now;
        if rule.kind == Kind::Beat {
            self.answer(now);
        }
        Ok(Admitted::Message(message))
    }

    /// A beat is answered by a report, unless there was one just before or the link has answered.
    fn answer(&mut self, now: Instant) {
        if self.is_acknowledged() {
            self.beat_at = now + self.beat_interval;
            return;
        }
        let reported_before = self.beat_interval.saturating_sub(self.beat_at.saturating_duration_since(now));
        if reported_before > self.beat_interval / 2 {
            self.beat_at = now;
        }
    }

    /// When the last sign of life arrived from the peer.
    pub(crate) fn heard_at(&self) -> Instant {
        self.heard_at
    }

    /// When to call [`Session::handle_timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.stage {
            Stage::Opening if self.link.is_shared => None,
            Stage::Opening => Some(self.heard_at + self.silence_max),
            Stage::Granted(_) => Some(self.beat_at.min(self.heard_at + self.silence_max)),
            Stage::Retired(_, until) => Some(until),
        }
    }

    /// What the time asks for, if anything; call again until it is `None`.
    pub fn handle_timeout(&mut self, now: Instant) -> Option<SessionTimeout> {
        match self.stage {
            Stage::Retired(_, until) if now < until => None,
            Stage::Opening if self.link.is_shared => None,
            Stage::Retired(..) if self.link.is_shared => {
                self.reopen(now);
                None
            }
            Stage::Retired(..) => Some(SessionTimeout::Ended),
            _ if now >= self.heard_at + self.silence_max => Some(SessionTimeout::Lost),
            Stage::Granted(_) if now >= self.beat_at => {
                // Beats keep their phase where they are a moment late, and none is made up for.
                let next = self.beat_at + self.beat_interval;
                self.beat_at = if next > now { next } else { now + self.beat_interval };
                Some(SessionTimeout::Beat)
            }
            Stage::Opening | Stage::Granted(_) => None,
        }
    }
}

/// A fraction from 0 to 1 that depends on the worker's name alone (FNV-1a, as it needs no more than spreading).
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
