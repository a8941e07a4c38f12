//! The checker's interface to the model: the actions and their effects. `enabled_actions` defines when each
//! action is possible.

use stateright::{Model, Property};

use crate::ownership_model::enabled_actions::EnabledActions;
use crate::ownership_model::network::{Lane, PeerMessage};
use crate::ownership_model::properties;
use crate::ownership_model::rules::Rules;
use crate::ownership_model::transition::Transition;
use crate::ownership_model::world::{Node, World};

/// One step of the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// The worker connects to a control node.
    Dial(Node),
    /// The worker tries to connect to a control node that is down.
    DialFails(Node),
    /// The network delivers the oldest queued frame on the given lane of the given link.
    Deliver(u8, Lane),
    /// The worker detects that a link is lost.
    WorkerDetectsLoss(u8),
    /// A control node detects that its link is lost.
    ControlDetectsLoss(Node),
    Receive(PeerMessage),
    /// A control node's event handler returns.
    Handled(Node),
    /// The owner sends a heartbeat with its roster version.
    Heartbeat(Node),
    Command(Node),

    /// This control node's claim to the worker was refused, and the backoff before it retries now ends.
    Retry(Node),
    /// The rate limit allows a control node to start a handover. The flag is false if the next owner's
    /// request for the worker has expired by then.
    StartHandover(Node, bool),
    /// A step of the handover times out.
    HandoverTimeout(Node),
    /// The backoff after a failed handover expires.
    BackoffEnds(Node),
    /// The offer that a control node holds expires.
    OfferEnds(Node),
    /// A control node's heartbeat timeout for the worker expires.
    ControlTimesOut(Node),
    /// The worker's heartbeat timeout for its current owner expires.
    WorkerTimesOut,
    /// A timer expires, ending the period in which the link to a former owner stays open for replies.
    LingerEnds(u8),
    /// The current owner's protection period ends, so the worker can now accept claims from other control
    /// nodes.
    Settled,

    /// A control node learns from the other control node that the hash ring has changed.
    LearnChange(Node),
    /// A control node detects that the other one is down.
    Detect(Node),
    /// A control node sees that the other one is up.
    SeeUp(Node),
    Restart(Node),

    Fault(Fault),
}

/// A step that uses up part of the fault budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Cut(u8),
    Lose(PeerMessage),
    Duplicate(PeerMessage),
    /// The first frame on a lane is delivered and also stays queued, so it arrives twice.
    Repeat(u8, Lane),
    /// The second frame on a lane is delivered before the first.
    Overtake(u8, Lane),
    Crash(Node),
    RestartWorker,
    Suspect(Node),
    ChangeRing(Node),
    /// A timer fires while the message that it waits for is still in flight.
    Early(Timer),
}

/// The timers that can fire early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timer {
    Retry(Node),
    HandoverTimeout(Node),
    OfferEnds(Node),
    LingerEnds(u8),
}

/// The model of the ownership protocol under a set of rules.
#[derive(Debug, Clone)]
pub(crate) struct Ownership {
    pub(crate) rules: Rules,
}

impl Model for Ownership {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(&self.rules)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        EnabledActions { rules: &self.rules, world, actions }.list();
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        let mut transition = Transition { rules: &self.rules, world: world.clone() };
        transition.take(action);
        Some(transition.world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::properties()
    }
}

impl Transition<'_> {
    fn take(&mut self, action: Action) {
        match action {
            Action::Dial(node) => self.connect(node),
            Action::DialFails(_) => self.world.worker.redirected = None,
            Action::Deliver(link, lane) => self.deliver(link, lane, 0, false),
            Action::WorkerDetectsLoss(link) => self.lose_at_worker(link),
            Action::ControlDetectsLoss(node) => self.lose_at_control(node),
            Action::Receive(message) => {
                self.world.peer_messages.remove(&message);
                self.handle_peer_message(message);
            }
            Action::Handled(node) => self.handle_handled(node),
            Action::Heartbeat(node) => self.send_heartbeat(node),
            Action::Command(node) => {
                self.world.budget.commands -= 1;
                self.command(node);
            }
            Action::Retry(node) => self.retry(node),
            Action::StartHandover(node, remembers) => self.start_handover(node, remembers),
            Action::HandoverTimeout(node) => self.abort_handover(node),
            Action::BackoffEnds(node) => self.control(node).is_backing_off = false,
            Action::OfferEnds(node) => self.control(node).offer = None,
            Action::ControlTimesOut(node) => self.close_at_control(node),
            Action::WorkerTimesOut => {
                if let Some((_, _, link, _)) = self.world.worker.current_owner() {
                    self.close_at_worker(link);
                }
            }
            Action::LingerEnds(link) => self.close_at_worker(link),
            Action::Settled => {
                self.world.worker.hold_periods += 1;
                self.world.worker.is_settled = true;
            }
            Action::LearnChange(node) => {
                self.control(node).knows_change = true;
                self.follow_plan(node);
            }
            Action::Detect(node) => self.see(node, true),
            Action::SeeUp(node) => self.see(node, false),
            Action::Restart(node) => self.restart(node),
            Action::Fault(fault) => self.inject(fault),
        }
    }

    fn see(&mut self, node: Node, is_down: bool) {
        self.control(node).sees_other_down = is_down;
        self.follow_plan(node);
    }

    fn inject(&mut self, fault: Fault) {
        let budget = &mut self.world.budget;
        let left = match fault {
            Fault::Cut(_) => &mut budget.cuts,
            Fault::Lose(_) => &mut budget.losses,
            Fault::Duplicate(_) => &mut budget.duplicates,
            Fault::Repeat(..) | Fault::Overtake(..) => &mut budget.reorderings,
            Fault::Crash(_) => &mut budget.crashes,
            Fault::RestartWorker => &mut budget.restarts,
            Fault::Suspect(_) => &mut budget.suspicions,
            Fault::ChangeRing(_) => &mut budget.ring_changes,
            Fault::Early(_) => &mut budget.early_timers,
        };
        *left -= 1;
        match fault {
            Fault::Cut(link) => self.cut(link),
            Fault::Lose(message) => drop(self.world.peer_messages.remove(&message)),
            Fault::Duplicate(message) => self.handle_peer_message(message),
            Fault::Repeat(link, lane) => self.deliver(link, lane, 0, true),
            Fault::Overtake(link, lane) => self.deliver(link, lane, 1, false),
            Fault::Crash(node) => self.crash(node),
            Fault::RestartWorker => self.restart_worker(),
            Fault::Suspect(node) => self.see(node, true),
            Fault::ChangeRing(node) => {
                self.control(node).knows_change = true;
                self.follow_plan(node);
            }
            Fault::Early(Timer::Retry(node)) => self.retry(node),
            Fault::Early(Timer::HandoverTimeout(node)) => self.abort_handover(node),
            Fault::Early(Timer::OfferEnds(node)) => self.control(node).offer = None,
            Fault::Early(Timer::LingerEnds(link)) => self.close_at_worker(link),
        }
    }

    /// Delivers the frame at position `at` of a lane. If `stays` is set, the frame also remains queued.
    fn deliver(&mut self, number: u8, lane: Lane, at: usize, stays: bool) {
        fn take<T: Copy>(lane: &mut Vec<T>, at: usize, stays: bool) -> T {
            if stays { lane[at] } else { lane.remove(at) }
        }
        let Some(link) = self.link(number) else { return };
        let node = link.control;
        let is_current_link = |transition: &Self| transition.world.control(node).link == Some(number);
        match lane {
            Lane::ToWorker => {
                let frame = take(&mut link.to_worker, at, stays);
                self.handle_at_worker(number, frame);
            }
            Lane::Commands => {
                let command = take(&mut link.commands, at, stays);
                self.handle_command(number, command);
            }
            Lane::ToControl => {
                let frame = take(&mut link.to_control, at, stays);
                if is_current_link(self) {
                    self.handle_at_control(node, frame);
                }
            }
            Lane::Events => {
                let event = take(&mut link.events, at, stays);
                if is_current_link(self) {
                    self.handle_event(node, event);
                }
            }
        }
    }
}
