//! The control node's end of one worker's session: the link and the frames that arrive on it.
//!
//! | subject | modules |
//! |---|---|
//! | claims and the worker's responses | `placement`, with the state in `claim` |
//! | handovers | `handover`, with the state in `outgoing_handover` and `incoming_handover` |
//! | a worker that cannot reach its owner | `failover` |
//! | calls | `calls`, `in_flight` |
//! | event logs | `events`, with the logs of each boot in `boots` and `event_logs`, and their expiry in `absence` |
//! | heartbeats | `heartbeat` |
//! | reports about the worker | `hosting`, `missing`, `blockers` |

use std::time::Instant;

use phalanx_base::{Boot, Fence, Generation, Labels, Lane, NodeId, NodeStatus, Role, Usage, planted};

use super::absence::Absence;
use super::boots::Boots;
use super::claim::Claim;
use super::in_flight::InFlight;
use super::incoming_handover::HandoverReceiver;
use super::loss::Loss;
use super::mass::Presence;
use super::outgoing_handover::HandoverSender;
use super::{ControlEvent, Effects, LinkEnd};
use crate::config::Config;
use crate::ownership::{Acting, Owners};
use crate::session::{Admitted, LinkNumber, Session, SessionLink, Side, Violation};
use crate::wire::{ClassId, Frame, Message, Report};

/// A link to a worker, or to another control node in its role as a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerLink {
    /// The link's number.
    pub link: LinkNumber,
    /// The worker's name and generation.
    pub boot: Boot,
    /// The role of the node at the other end.
    pub role: Role,
}

/// The details that a worker last reported about itself.
#[derive(Debug, Default)]
pub(super) struct WorkerReport {
    pub(super) tasks: u32,
    pub(super) labels: Labels,
    pub(super) classes: Vec<ClassId>,
    pub(super) usage: Usage,
}

/// The control node's end of one worker's session. It claims the worker, forwards calls to it and follows its
/// events.
#[derive(Debug)]
pub struct Proxy {
    pub(super) worker: NodeId,
    pub(super) link: Option<WorkerLink>,
    pub(super) session: Option<Session>,
    /// The role of the worker's node on its most recent link.
    role: Role,
    pub(super) loss: Option<Loss>,
    /// The state (hosted, missing or away) in which this worker is currently included in the shard's counts.
    pub(super) counted: Presence,

    /// The control node that should currently host the worker, according to the latest placement.
    pub(super) acting: Option<Acting>,
    pub(super) claim: Claim,
    pub(super) last_fence: Fence,
    /// The control node that the worker named as its current owner when it refused this node's claim.
    pub(super) refused_for: Option<NodeId>,
    /// The control node that should host the worker, but that the worker cannot reach. It is set while this
    /// node claims the worker instead.
    pub(super) failover_for: Option<NodeId>,
    /// The time at which this control node will claim ownership of its own built-in worker. Set while that
    /// worker has no known owner.
    pub(super) claim_own_at: Option<Instant>,
    /// The time until which outcomes of earlier calls may still arrive on this link, after the worker has
    /// moved to another owner.
    pub(super) linger_until: Option<Instant>,
    pub(super) sender: HandoverSender,
    pub(super) receiver: HandoverReceiver,

    pub(super) in_flight: InFlight,
    /// Whether the worker has sent its [farewell](crate::wire::OutcomeOf::farewell) on the current link.
    pub(super) has_left: bool,
    pub(super) boots: Boots,

    pub(super) status: NodeStatus,
    /// The worker's most recently reported details.
    pub(super) reported: WorkerReport,
    /// The status and fencing token in the last [`ControlEvent::Status`].
    last_emitted_status: Option<(NodeStatus, Option<Fence>)>,
    /// Whether the worker has been sent the list of standby control nodes, which it dials if it loses its
    /// owner.
    pub(super) knows_standbys: bool,
}

impl Proxy {
    pub(super) fn new(worker: NodeId, boots: Boots) -> Self {
        Self {
            boots,
            worker,
            link: None,
            session: None,
            role: Role::Worker,
            loss: None,
            counted: Presence::default(),
            acting: None,
            claim: Claim::None,
            last_fence: Fence::default(),
            refused_for: None,
            failover_for: None,
            claim_own_at: None,
            linger_until: None,
            sender: HandoverSender::default(),
            receiver: HandoverReceiver::default(),
            in_flight: InFlight::default(),
            has_left: false,
            status: NodeStatus::Connecting,
            reported: WorkerReport::default(),
            last_emitted_status: None,
            knows_standbys: false,
        }
    }

    /// Returns whether the worker is a control node in its role as a worker.
    pub(crate) fn is_control_node(&self) -> bool {
        self.role == Role::Control
    }

    /// Returns the worker's current fencing token if this node holds it.
    pub(super) fn fence(&self) -> Option<Fence> {
        self.claim.fence()
    }

    pub(crate) fn link_id(&self) -> Option<LinkNumber> {
        self.link.as_ref().map(|link| link.link)
    }

    /// Returns the worker's status.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.status
    }

    /// Returns the generation of the worker process whose task events this proxy tracks.
    pub(crate) fn generation(&self) -> Option<Generation> {
        self.boots.generation()
    }

    /// Handles a new link to the worker, which replaces any existing one.
    pub(crate) fn handle_link(
        &mut self,
        now: Instant,
        link: WorkerLink,
        config: &Config,
        owners: &dyn Owners,
        fx: &mut Effects,
    ) {
        // A late link from an earlier boot must not displace the live worker.
        if let Some(known) = self.generation()
            && known > link.boot.generation
        {
            return fx.event(ControlEvent::CloseLink(link.link, "a later run of this worker is known"));
        }

        if self.link.is_some() {
            self.lose(now, LinkEnd::Lost, fx);
        }
        if self.generation() != Some(link.boot.generation) {
            self.last_fence = Fence::default();
            self.receiver.drop_offer();
            self.boots.begin(now, link.boot.generation, fx);
        }

        self.boots.handle_link();
        self.has_left = false;
        self.role = link.role;

        let boot = link.boot.clone();
        let session_link = SessionLink::new(link.link, link.role);
        self.session = Some(Session::new(now, Side::Control, boot, &self.worker, session_link, config));
        self.link = Some(link);
        self.loss = None;
        self.claim = Claim::None;
        self.refused_for = None;
        self.failover_for = None;

        self.apply_placement(now, owners, fx);
        if !matches!(self.claim, Claim::Attaching { .. }) {
            // This node is not claiming the worker, so it will not get the list of tasks that survived a
            // restart.
            self.boots.request_survivors(now, fx);
        }
    }

    /// Sets the wire version negotiated with the worker.
    pub(crate) fn set_wire(&mut self, wire: u16) {
        if let Some(session) = &mut self.session {
            session.set_wire(wire);
        }
    }

    /// Records the number of acknowledgements that the worker's process has sent over its link.
    pub(crate) fn handle_acknowledged(&mut self, now: Instant, count: u64) {
        if let Some(session) = &mut self.session {
            session.handle_acknowledged(now, count);
        }
    }

    /// Handles the end of a link. Fails the calls in flight and marks the worker as `NotConnected`.
    pub(crate) fn handle_link_ended(
        &mut self,
        now: Instant,
        link: LinkNumber,
        end: LinkEnd,
        fx: &mut Effects,
    ) {
        if self.link.as_ref().is_some_and(|current| current.link == link) {
            self.lose(now, end, fx);
        }
    }

    pub(super) fn lose(&mut self, now: Instant, end: LinkEnd, fx: &mut Effects) {
        let hosted = self.fence().is_some();
        let left = end == LinkEnd::Left;

        self.session = None;
        assert!(!planted!("panic-on-loss") || self.in_flight.is_empty(), "calls are still in flight");
        self.in_flight.lose_all(end, fx);

        if let Some(fence) = self.fence() {
            let kept_tasks = (self.status == NodeStatus::Stopped).then_some(self.reported.tasks);
            self.boots.begin_absence(now, Absence::new(now, fence, end, kept_tasks), fx);
        }
        self.boots.request_survivors(now, fx);

        if self.claim != Claim::Redirected {
            self.claim = Claim::None;
        }
        self.link = None;
        let stops = left || matches!(self.status, NodeStatus::Stopping | NodeStatus::Stopped);
        self.loss = Some(Loss {
            at: now,
            is_missed: hosted && !stops,
            is_reconnecting: hosted && end == LinkEnd::Renewed,
        });

        if hosted {
            self.set_status(if left { NodeStatus::Stopped } else { NodeStatus::NotConnected }, fx);
        }
    }

    /// Handles a frame from the worker.
    ///
    /// # Errors
    /// Returns a [`Violation`] if the frame breaks the protocol. The frame then has no effect, and the caller
    /// must close the link.
    pub(crate) fn handle_frame(
        &mut self,
        now: Instant,
        lane: Lane,
        frame: &Frame,
        owners: &dyn Owners,
        fx: &mut Effects,
    ) -> Result<(), Violation> {
        let Some(session) = &mut self.session else { return Ok(()) };
        let message = match session.admit(now, lane, frame)? {
            Admitted::Message(message) => message,
            Admitted::Stale(_) => return Ok(()),
        };

        match message {
            // Accept this even if the claim was abandoned, because the worker grants a previously refused
            // claim when its owner goes away. Placement then decides whether to keep the worker.
            Message::Attached(attached) if self.fence().is_none() => {
                return self.handle_attached(now, attached, owners, fx);
            }
            Message::Nack(nack) => self.handle_nack(now, nack, owners, fx),
            Message::TaskSnapshot(snapshot) => return self.handle_snapshot(now, snapshot, owners, fx),
            Message::Stranded(stranded) => self.handle_stranded(now, stranded.owner, owners, fx),
            Message::StandDown(_) => self.stand_down(now, owners, fx),
            Message::Report(report) => self.handle_report(report, fx),
            Message::Gauge(gauge) => {
                self.reported.usage = gauge.usage;
                fx.changes.record(&self.worker);
            }
            Message::Outcome(outcome) if outcome.is_farewell() => self.handle_farewell(now, fx),
            Message::Outcome(outcome) => self.handle_outcome(now, &outcome.id, outcome.outcome, fx),
            Message::Event(event) => return self.handle_event(now, event, fx),
            Message::Ending(ending) => self.handle_exit_status(ending, fx),
            other => return Err(Violation::NotPermitted(other.kind())),
        }
        Ok(())
    }

    fn handle_report(&mut self, report: Report, fx: &mut Effects) {
        if std::mem::replace(&mut self.reported.tasks, report.tasks) != report.tasks
            || report.labels.is_some()
        {
            fx.changes.record(&self.worker);
        }
        if let Some(labels) = report.labels {
            self.reported.labels = labels;
            fx.event(ControlEvent::Labelled(self.worker.clone()));
        }
        self.set_status(report.status, fx);
    }

    pub(super) fn set_status(&mut self, status: NodeStatus, fx: &mut Effects) {
        if std::mem::replace(&mut self.status, status) != status {
            fx.changes.record(&self.worker);
        }
        let hosted = self.serving().map(|(_, fence, _)| fence);
        if self.last_emitted_status.replace((status, hosted)) == Some((status, hosted)) {
            return;
        }
        fx.event(ControlEvent::Status { worker: self.worker.clone(), status, hosted });
    }

    /// Returns whether the worker's link to this node has been lost.
    pub(crate) fn is_lost(&self) -> bool {
        self.loss.is_some()
    }

    /// Returns when to call [`Proxy::handle_timeout`], excluding the heartbeat timer from
    /// [`poll_session`](Self::poll_session).
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let step = match &self.claim {
            Claim::Attaching { retry_at } => *retry_at,
            Claim::HandingOver(_, handover) => Some(handover.poll_timeout().unwrap_or(handover.until())),
            Claim::None | Claim::Redirected | Claim::Active(_) => self.sender.backoff_until(),
        };
        let lost = self.loss.map(Loss::kept_until);
        let returns = self.loss.and_then(Loss::reconnect_deadline);
        let times = [
            step,
            lost,
            returns,
            self.linger_until,
            self.claim_own_at,
            self.in_flight.poll_timeout(),
            self.boots.poll_timeout(),
        ];
        times.into_iter().flatten().min()
    }

    /// Handles expired timers. Returns whether the proxy has expired and can be dropped.
    pub(crate) fn handle_timeout(&mut self, now: Instant, owners: &dyn Owners, fx: &mut Effects) -> bool {
        self.in_flight.handle_timeout(now, fx);
        if let Claim::Attaching { retry_at: Some(at) } = self.claim
            && at <= now
        {
            self.claim = Claim::None;
            self.apply_placement(now, owners, fx);
        }

        self.sender.handle_timeout(now);
        self.boots.handle_timeout(now, owners.may_give(), fx);
        if let Some(loss) = &mut self.loss {
            loss.is_reconnecting = loss.reconnect_deadline().is_some_and(|until| now < until);
        }

        self.claim_own_worker(now, owners, fx);
        // A caller with a later deadline retries at the next owner, with the same call ID.
        if self.linger_until.take_if(|until| *until <= now).is_some() {
            self.in_flight.lose_all(LinkEnd::Lost, fx);
        }

        self.handle_handover_timeout(now, fx);
        self.handle_session_timeout(now, owners, fx);

        self.loss.is_some_and(|loss| loss.kept_until() <= now)
    }

    /// Returns whether the proxy can be dropped: its link is lost, and it never hosted the worker but only
    /// redirected it. A proxy that has received a handover offer is kept, because duplicates of the offer may
    /// still arrive.
    pub(crate) fn is_disposable(&self) -> bool {
        // If this node never held a fence, it has tracked no events of the worker's current boot.
        self.is_lost()
            && self.last_fence == Fence::default()
            && !self.boots.are_closing()
            && self.receiver.is_empty()
    }
}
