//! The model of a control node. The `Steward` chooses the next step, and this module carries it out as the
//! proxy does. Handovers are in `handover`.

use std::sync::LazyLock;

use phalanx_base::AddressList;
use phalanx_jobs::wire::EventBody;
use phalanx_jobs::{Acting, Holding, Received, Stage as HandoverStage, Step, Steward};

use crate::ownership_model::network::{
    Admitted, Command, Event, PeerMessage, Session, Stage, ToControl, ToWorker,
};
use crate::ownership_model::properties::Violation;
use crate::ownership_model::rules::Mutant;
use crate::ownership_model::transition::Transition;
use crate::ownership_model::world::{AttachRequest, Claim, Control, Node, to_u8};

impl Transition<'_> {
    /// Handles a new link to the worker, which replaces any earlier link.
    pub(crate) fn handle_link(&mut self, node: Node, link: u8) {
        let generation = self.world.worker.generation;
        if self.control(node).link.is_some() {
            self.lose_at_control(node);
        }
        let control = self.control(node);
        if control.generation != generation {
            control.last_fence = 0;
            control.offer = None;
            control.reset_progress(generation);
        }
        control.session = Session::default();
        control.link = Some(link);
        control.claim = Claim::None;
        control.refused_for = None;
        self.follow_plan(node);
    }

    /// Handles the loss of a control node's link to the worker.
    pub(crate) fn lose_at_control(&mut self, node: Node) {
        let control = self.control(node);
        control.session = Session::default();
        control.lose_events();
        if control.claim != Claim::Redirected {
            control.claim = Claim::None;
        }
        control.link = None;
        self.forget_links();
    }

    /// Closes the link from the control node's end.
    pub(crate) fn close_at_control(&mut self, node: Node) {
        let link = self.control(node).link;
        self.lose_at_control(node);
        if let Some(link) = link {
            self.cut(link);
        }
    }

    /// Takes the next step that the ownership policy (`Steward`) chooses for this control node, such as
    /// claiming or redirecting the worker.
    pub(crate) fn follow_plan(&mut self, node: Node) {
        let acting = self.world.acting(self.rules, node);
        let holding = self.world.control(node).holding(acting);
        match Steward::next(holding, Some(as_acting(acting)), acting == node, true) {
            Step::Wait | Step::Give => {}
            Step::Claim => self.attach(node),
            Step::Redirect => {
                self.control(node).claim = Claim::Redirected;
                self.send_on_link(node, ToWorker::Redirect(acting));
            }
            Step::Keep => self.keep(node),
        }
    }

    pub(crate) fn send_on_link(&mut self, node: Node, frame: ToWorker) {
        if let Some(link) = self.control(node).link {
            self.send_to_worker(link, frame);
        }
    }

    fn attach(&mut self, node: Node) {
        let control = self.control(node);
        control.claim = Claim::Attaching { refused: false };
        control.session.stage = Stage::Opening;
        let claim = AttachRequest {
            roster: control.roster(),
            last_fence: control.last_fence,
            sees_down: control.refused_for.filter(|_| control.sees_other_down),
            token: control.offer.map(|offer| offer.token),
        };
        self.send_on_link(node, ToWorker::Attach(claim));
    }

    /// Handles a frame that a control node received on the control lane.
    pub(crate) fn handle_at_control(&mut self, node: Node, frame: ToControl) {
        match frame {
            ToControl::Attached { fence, acked } if self.control(node).fence().is_none() => {
                self.handle_attached(node, fence, acked);
            }
            ToControl::Attached { .. } => self.reject_at_control(node),
            ToControl::Nack { present, fence } => self.handle_nack(node, present, fence),
            ToControl::StandDown { fence } => match self.control(node).session.admit(fence) {
                Admitted::Yes => self.stand_down(node),
                Admitted::Late => {}
                Admitted::Violation => self.reject_at_control(node),
            },
        }
    }

    fn reject_at_control(&mut self, node: Node) {
        self.note_rejection();
        self.close_at_control(node);
    }

    fn handle_attached(&mut self, node: Node, fence: u8, acked: u8) {
        let known = self.control(node).last_fence;
        let is_accepted = fence > known || (fence == known && self.rules.has(Mutant::EqualFenceAccepted));
        if !is_accepted {
            return self.reject_at_control(node);
        }
        if fence <= known {
            self.record_violation(Violation::FenceNotAbove);
        }
        let control = self.control(node);
        control.offer = None;
        control.session.grant(fence);
        control.last_fence = fence;
        control.claim = Claim::Active(fence);
        (control.refused_for, control.is_backing_off) = (None, false);
        self.follow_plan(node);
        let followed = &mut self.control(node).progress;
        followed.cursor.resume(acked.into());
        let handled = to_u8(followed.cursor.handled());
        if handled > acked {
            self.send_on_link(node, ToWorker::Ack { fence, through: handled });
        }
        let roster = self.control(node).roster();
        self.send_on_link(node, ToWorker::Heartbeat { fence, roster });
    }

    /// Handles a refused claim. The worker has another live owner, so ask that owner for a handover unless it
    /// has already made an offer.
    fn handle_nack(&mut self, node: Node, present: Node, fence: u8) {
        let control = self.control(node);
        if !matches!(control.claim, Claim::Attaching { .. }) {
            return;
        }
        control.last_fence = control.last_fence.max(fence);
        if control.offer.is_none_or(|offer| offer.token.fence != fence) {
            control.offer = None;
            let generation = control.generation;
            if present != node && !control.sees_other_down {
                self.send_to_peer(PeerMessage::Wanted { to: present, generation });
            }
        }
        let control = self.control(node);
        control.refused_for = Some(present);
        control.claim = Claim::Attaching { refused: true };
    }

    fn stand_down(&mut self, node: Node) {
        let control = self.control(node);
        let given = matches!(control.claim, Claim::HandingOver(..));
        control.claim = Claim::Redirected;
        control.session.retire();
        if given {
            control.reset_progress(control.generation);
        } else {
            control.lose_events();
        }
        self.follow_plan(node);
    }

    /// Retries a refused claim.
    pub(crate) fn retry(&mut self, node: Node) {
        self.control(node).claim = Claim::None;
        self.follow_plan(node);
    }

    /// Sends a heartbeat with the fencing token that the control node believes it holds.
    pub(crate) fn send_heartbeat(&mut self, node: Node) {
        let control = self.control(node);
        if let Some(fence) = control.fence() {
            let roster = control.roster();
            self.send_on_link(node, ToWorker::Heartbeat { fence, roster });
        }
    }

    pub(crate) fn command(&mut self, node: Node) {
        let control = self.world.control(node);
        let (Some(fence), Some(link)) = (control.fence(), control.link) else { return };
        let command = Command { generation: control.generation, fence, boot: control.boot };
        if let Some(link) = self.link(link).filter(|link| link.is_alive) {
            link.commands.push(command);
        }
    }

    /// Handles an event that a control node received from the worker.
    pub(crate) fn handle_event(&mut self, node: Node, event: Event) {
        let control = self.control(node);
        match control.session.admit(event.fence) {
            Admitted::Yes => {}
            Admitted::Late => return,
            Admitted::Violation => return self.reject_at_control(node),
        }
        let body = EventBody::Emitted(Default::default());
        match control.progress.cursor.receive(event.sequence.into(), &body) {
            Received::Missing => return self.reject_at_control(node),
            Received::Repeat => return,
            Received::Next => {}
        }
        if control.serves_events() {
            self.dispatch(node);
        }
    }

    /// Passes the received, unhandled events to the event handler, unless it is busy.
    pub(crate) fn dispatch(&mut self, node: Node) {
        let control = self.control(node);
        let (first, last) = (control.progress.cursor.handled() + 1, control.progress.cursor.received());
        if control.progress.handling.is_some() || first > last {
            return;
        }
        let (first, last) = (to_u8(first), to_u8(last));
        control.progress.handling = Some(last);
        let (generation, fence) = (control.generation, control.fence());
        self.note_dispatch(generation, fence, first, last);
    }

    /// Handles the return of the event handler.
    pub(crate) fn handle_handled(&mut self, node: Node) {
        let control = self.control(node);
        let Some(through) = control.progress.handling.take() else { return };
        if u64::from(through) > control.progress.cursor.handled() {
            control.progress.cursor.handle(through.into());
        }
        let (serves, fence, generation) = (control.serves_events(), control.fence(), control.generation);
        if generation == self.world.worker.generation {
            self.world.history.handled = self.world.history.handled.max(through);
        }
        if serves {
            self.dispatch(node);
        }
        if let Some(fence) = fence {
            self.send_on_link(node, ToWorker::Ack { fence, through });
            self.offer_when_quiet(node);
        }
    }

    /// Crashes a control node, which loses all its state.
    pub(crate) fn crash(&mut self, node: Node) {
        let control = self.control(node);
        let boot = control.boot;
        *control = Control { up: false, ..Control::started(boot, control.knows_change) };
        self.world.history.note_crash();
        self.world.peer_messages.retain(|message| message.to() != node);
        for link in self.world.links.iter_mut().filter(|link| link.control == node) {
            link.cut();
        }
        self.forget_links();
    }

    /// Restarts a crashed control node with a new generation.
    pub(crate) fn restart(&mut self, node: Node) {
        let control = self.control(node);
        *control = Control::started(control.boot + 1, control.knows_change);
    }
}

impl Control {
    /// Resets how far this control node has handled the worker's events. Called for a new worker process and
    /// after a handover.
    fn reset_progress(&mut self, generation: u8) {
        self.generation = generation;
        self.progress = Default::default();
    }

    fn lose_events(&mut self) {
        self.progress.cursor.lose(self.progress.handling.map(u64::from));
    }

    fn serves_events(&self) -> bool {
        match &self.claim {
            Claim::Active(_) => true,
            Claim::HandingOver(_, giving) => giving.stage() == HandoverStage::Calling,
            Claim::None | Claim::Redirected | Claim::Attaching { .. } => false,
        }
    }

    fn holding(&self, acting: Node) -> Holding {
        if self.link.is_none() {
            return Holding::NoLink;
        }
        match &self.claim {
            Claim::None => Holding::Link,
            Claim::Redirected => Holding::Redirected,
            Claim::Attaching { .. } => Holding::Claiming,
            Claim::Active(_) => Holding::Active,
            Claim::HandingOver(_, giving) if giving.stage() == HandoverStage::Offered => Holding::Offered,
            Claim::HandingOver(_, giving) if giving.to() == acting.id() => Holding::Giving,
            Claim::HandingOver(..) => Holding::GivingAstray,
        }
    }
}

/// Returns the [`Acting`] value which says that `node` should currently own the worker.
fn as_acting(node: Node) -> &'static Acting {
    static ACTING: LazyLock<[Acting; 2]> = LazyLock::new(|| {
        Node::ALL.map(|node| Acting {
            node: node.id().clone(),
            addresses: AddressList::default(),
            standbys: Vec::new(),
        })
    });
    &ACTING[node as usize]
}
