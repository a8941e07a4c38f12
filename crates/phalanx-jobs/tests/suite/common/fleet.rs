//! A test harness of one control node and many workers: a real `ShardCore`, with the workers' messages
//! scripted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, Fence, Generation, Lane, NodeId, NodeStatus, Role};
use phalanx_jobs::wire::{Attached, Message, Report, StandDown};
use phalanx_jobs::{Config, ControlEvent, LinkNumber, ShardCore, Transmit, WorkerLink};

use super::{View, node};

/// A test harness with many workers and the control node `a`. The node hosts the workers until a test changes
/// its view of the cluster.
pub(crate) struct Fleet {
    pub(crate) now: Instant,
    pub(crate) core: ShardCore,
    pub(crate) view: View,
    /// The link of each connected worker, and the last fencing token that the worker issued.
    pub(crate) links: BTreeMap<u64, (LinkNumber, Fence)>,
    fences: u64,
}

pub(crate) fn worker(number: u64) -> NodeId {
    node(&format!("w{number:03}"))
}

impl Fleet {
    /// Creates this many workers, all hosted by `a`.
    pub(crate) fn new(workers: u64) -> Self {
        let view = View {
            me: "a",
            acting: Some("a"),
            down: Default::default(),
            all: vec!["a", "b"],
            roster: 1,
            may_give: true,
            leaving: false,
        };
        let core = ShardCore::new(Config::default(), Arc::new(view.clone()), 1);
        // Start an hour ahead, so that the core can subtract durations from the current time.
        let now = Instant::now() + Duration::from_secs(3_600);
        let mut crowd = Self { now, core, view, links: BTreeMap::new(), fences: 0 };
        for number in 0..workers {
            crowd.attach(number);
        }
        crowd
    }

    /// Connects a worker on a new link, and accepts the control node's claim if it makes one.
    pub(crate) fn attach(&mut self, number: u64) {
        self.fences += 1;
        let (link, fence) = (LinkNumber(self.fences), Fence(self.fences));
        let boot = Boot { node: worker(number), generation: Generation::from_u64(1) };
        self.links.insert(number, (link, fence));
        self.core.handle_link(self.now, WorkerLink { link, boot, role: Role::Worker });
        let claimed = self.sent().iter().any(|transmit| {
            transmit.link == link && matches!(Message::from_frame(&transmit.frame), Ok(Message::Attach(_)))
        });
        if claimed {
            let (status, labels, classes) = (NodeStatus::Ready, Default::default(), Vec::new());
            self.send(number, Attached { fence, status, labels, classes, tasks: 0 });
        }
    }

    /// Makes worker `number` send a `StandDown` message, which says that it has accepted another owner.
    pub(crate) fn stand_down(&mut self, number: u64) {
        if let Some((_, fence)) = self.links.get(&number).copied() {
            self.send(number, StandDown { fence });
        }
    }

    /// Sends a worker's status report.
    pub(crate) fn report(&mut self, number: u64, status: NodeStatus) {
        if let Some((_, fence)) = self.links.get(&number).copied() {
            self.send(number, Report { fence, status, tasks: 0, labels: None });
        }
    }

    /// Ends a worker's link. `left` means that the worker closed the link because it is shutting down.
    pub(crate) fn lose(&mut self, number: u64, left: bool) {
        if let Some((link, _)) = self.links.remove(&number) {
            self.core.handle_link_lost(self.now, link, left);
        }
    }

    fn send(&mut self, number: u64, message: impl Into<Message>) {
        if let Some((link, _)) = self.links.get(&number).copied() {
            self.core.handle_frame(self.now, link, Lane::Control, &message.into().to_frame());
        }
    }

    /// Changes the control node's view and increments its roster version.
    pub(crate) fn set_view(&mut self, change: impl FnOnce(&mut View)) {
        change(&mut self.view);
        self.view.roster += 1;
        self.core.handle_owners(self.now, Arc::new(self.view.clone()));
    }

    /// Advances the clock and fires the core's timers.
    pub(crate) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = self.core.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.core.handle_timeout(self.now);
            self.events();
        }
        self.now = end;
    }

    /// Advances the clock while every connected worker sends heartbeats.
    pub(crate) fn advance_with_heartbeats(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            for number in self.links.keys().copied().collect::<Vec<_>>() {
                self.report(number, NodeStatus::Ready);
            }
            self.advance(Duration::from_secs(5).min(end - self.now));
        }
    }

    /// Takes the frames that the core has sent since the last call.
    pub(crate) fn sent(&mut self) -> Vec<Transmit> {
        std::iter::from_fn(|| self.core.poll_transmit()).collect()
    }

    /// Takes the events that the core has emitted since the last call, and removes the links that it closed.
    pub(crate) fn events(&mut self) -> Vec<ControlEvent> {
        let events: Vec<_> = std::iter::from_fn(|| self.core.poll_event()).collect();
        for event in &events {
            if let ControlEvent::CloseLink(closed, _) = event {
                self.links.retain(|_, (link, _)| link != closed);
            }
        }
        events
    }
}
