//! A transition from one state to the next, with the helpers that the worker and the control nodes share.

use std::sync::LazyLock;
use std::time::Instant;

use phalanx_jobs::OWNER_HELD_MIN;

use crate::ownership_model::network::{Link, ToControl, ToWorker};
use crate::ownership_model::properties::Violation;
use crate::ownership_model::rules::Rules;
use crate::ownership_model::world::{Control, Node, World};

/// The origin of the model's clock. Every instant is this one plus a number of steps, so real time never
/// matters.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the worker's clock time after `hold_periods` periods of `OWNER_HELD_MIN`, the time for which a
/// worker protects its owner against rival claims.
pub(crate) fn after_hold_periods(hold_periods: u8) -> Instant {
    *START + OWNER_HELD_MIN * u32::from(hold_periods)
}

/// Returns the fixed instant that the model uses as the start time of every handover. The model's timers, not
/// the clock, decide when a handover step times out.
pub(crate) fn start() -> Instant {
    *START
}

/// A transition in progress: the rules and the state being modified.
pub(crate) struct Transition<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) world: World,
}

impl Transition<'_> {
    pub(crate) fn control(&mut self, node: Node) -> &mut Control {
        &mut self.world.controls[node as usize]
    }

    pub(crate) fn link(&mut self, number: u8) -> Option<&mut Link> {
        self.world.links.iter_mut().find(|link| link.number == number)
    }

    pub(crate) fn record_violation(&mut self, violation: Violation) {
        self.world.history.violations.insert(violation);
    }

    pub(crate) fn send_to_worker(&mut self, link: u8, frame: ToWorker) {
        if let Some(link) = self.link(link).filter(|link| link.is_alive) {
            link.to_worker.push(frame);
        }
    }

    pub(crate) fn send_to_control(&mut self, link: u8, frame: ToControl) {
        if let Some(link) = self.link(link).filter(|link| link.is_alive) {
            link.to_control.push(frame);
        }
    }

    /// Connects the worker to a control node.
    pub(crate) fn connect(&mut self, node: Node) {
        let opened = &mut self.world.links_opened[node as usize];
        *opened += 1;
        // The arbiter only compares links of the same control node, so the order between different nodes'
        // links need not be tracked.
        let number = *opened * 2 + node as u8;
        let boot = self.world.control(node).boot;
        self.world.links.push(Link::new(number, node, boot));
        self.world.links.sort_unstable_by_key(|link| link.number);
        self.world.worker.redirected.take_if(|redirected| *redirected == node);
        self.handle_link(node, number);
        self.forget_links();
    }

    /// Breaks a link. An end that has not closed it detects the loss later.
    pub(crate) fn cut(&mut self, number: u8) {
        if let Some(link) = self.link(number) {
            link.cut();
        }
        self.forget_links();
    }

    /// Removes the links that both ends have abandoned, and breaks those that only the worker has abandoned.
    pub(crate) fn forget_links(&mut self) {
        let World { links, controls, .. } = &mut self.world;
        links.retain(|link| {
            link.session.is_some() || controls[link.control as usize].link == Some(link.number)
        });
        for link in links.iter_mut() {
            if link.session.is_none() {
                link.cut();
            }
        }
    }
}
