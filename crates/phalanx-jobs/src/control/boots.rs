//! A worker's event logs across its boots: those of the current boot, and those of earlier boots until their
//! handlers have processed the tasks' ends.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{Generation, NodeId, planted};

use super::allowance::InHand;
use super::followed::{Followed, Handled};
use super::{ControlEvent, Effects, HandledClasses};
use crate::wire::TaskId;

/// The maximum number of earlier boots kept while their event handlers are still running. Each restart adds
/// at most one.
const CLOSING_BOOTS_MAX: usize = 4;

/// The result of an event handler for one batch of a task's events.
#[derive(Debug)]
pub(super) struct Returned<'a> {
    pub(super) generation: Generation,
    pub(super) task: &'a TaskId,
    /// The last sequence number that was handled.
    pub(super) through: u64,
    /// The handler's state after the batch.
    pub(super) checkpoint: Option<Bytes>,
}

/// The event logs of a worker's current boot and of earlier boots that are still being closed.
#[derive(Debug)]
pub(super) struct Boots {
    worker: NodeId,
    /// The classes that have a handler here.
    handled: HandledClasses,
    present: Option<Followed>,
    /// The logs of earlier boots, kept until their handlers have been notified of the tasks' ends.
    closing: VecDeque<Followed>,
    /// The batches of this worker's events that handlers are processing.
    hand: InHand,
}

impl Boots {
    pub(super) fn new(worker: NodeId, handled: HandledClasses) -> Self {
        Self { worker, handled, present: None, closing: VecDeque::new(), hand: InHand::default() }
    }

    /// Returns the logs of the current boot, or `None` if the worker has never connected.
    pub(super) fn present(&self) -> Option<&Followed> {
        self.present.as_ref()
    }

    pub(super) fn present_mut(&mut self) -> Option<&mut Followed> {
        self.present.as_mut()
    }

    /// Returns the generation of the current boot.
    pub(super) fn generation(&self) -> Option<Generation> {
        self.present.as_ref().map(Followed::generation)
    }

    /// Returns whether event handlers for earlier boots are still running.
    pub(super) fn are_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    /// Returns whether the events of `task` in the given boot are followed, even if only to report the task
    /// as lost. For a task that continues in the current boot, only the current boot counts.
    pub(super) fn follow(&self, generation: Generation, task: &TaskId) -> bool {
        let goes_on = self.present.as_ref().is_some_and(|present| present.contains(task));
        let closing = self.closing.iter().filter(|_| !goes_on && !planted!("closing-state-lost"));
        let mut all = self.present.iter().chain(closing);
        all.any(|followed| followed.generation() == generation && followed.contains(task))
    }

    /// Switches to a new boot after a worker restart. Tasks of the old boot are reported as lost once the
    /// worker has listed the ones that continue.
    pub(super) fn begin(&mut self, now: Instant, generation: Generation, fx: &mut Effects) {
        let next = Followed::new(self.worker.clone(), generation, self.handled.clone());
        let Some(mut last) = self.present.replace(next) else { return };
        last.lose();
        self.closing.push_back(last);
        self.closing.retain(|closing| !closing.is_done());
        if self.closing.len() > CLOSING_BOOTS_MAX
            && let Some(mut oldest) = self.closing.pop_front()
        {
            oldest.close(now, |_| false, &mut self.hand, fx);
            oldest.abandon();
        }
        self.share_room();
    }

    /// Discards the current boot's logs. Another node follows the events now, so the local state would become
    /// stale.
    pub(super) fn begin_again(&mut self, generation: Generation, fx: &mut Effects) {
        self.present = Some(Followed::new(self.worker.clone(), generation, self.handled.clone()));
        self.share_room();
        fx.event(ControlEvent::Forgotten(self.worker.clone()));
    }

    /// Marks the current boot's session as lost.
    pub(super) fn lose(&mut self) {
        self.present.iter_mut().for_each(Followed::lose);
    }

    /// Notifies the handlers of earlier boots that their tasks are lost, except for tasks that the current
    /// boot has listed.
    pub(super) fn tell_lost(&mut self, now: Instant, fx: &mut Effects) {
        let present = self.present.as_ref();
        for closing in &mut self.closing {
            let goes_on = |task: &TaskId| present.is_some_and(|present| present.contains(task));
            closing.close(now, goes_on, &mut self.hand, fx);
        }
        self.drop_done();
    }

    /// Dispatches the next batch of a task of the current boot to its handler.
    pub(super) fn dispatch(&mut self, now: Instant, task: &TaskId, fx: &mut Effects) {
        if let Some(present) = &mut self.present {
            present.dispatch(now, task, &mut self.hand, fx);
        }
    }

    /// Dispatches the next batch to each idle handler of the current boot.
    pub(super) fn dispatch_all(&mut self, now: Instant, fx: &mut Effects) {
        if let Some(present) = &mut self.present {
            present.dispatch_all(now, &mut self.hand, fx);
        }
    }

    /// Dispatches batches that were deferred because handlers were at capacity. Includes the current boot
    /// only if `serves_current` is set.
    pub(super) fn dispatch_held_back(&mut self, now: Instant, serves_present: bool, fx: &mut Effects) {
        let present = self.present.iter_mut().filter(|_| serves_present);
        for followed in present.chain(&mut self.closing) {
            followed.dispatch_held_back(now, &mut self.hand, fx);
        }
    }

    /// Records a handler's result. Returns the acknowledgement to send to the worker, or `None` for a batch
    /// of an earlier boot.
    pub(super) fn handle_returned(
        &mut self,
        now: Instant,
        returned: Returned<'_>,
        fx: &mut Effects,
    ) -> Option<Handled> {
        let Returned { generation, task, through, checkpoint } = returned;
        self.hand.end(generation, task);
        if self.generation() == Some(generation) {
            return self.present.as_mut()?.handled(task, through, checkpoint);
        }
        for closing in self.closing.iter_mut().filter(|closing| closing.generation() == generation) {
            if closing.handled(task, through, None).is_some() {
                closing.dispatch(now, task, &mut self.hand, fx);
            }
        }
        self.drop_done();
        None
    }

    fn drop_done(&mut self) {
        self.closing.retain(|closing| !closing.is_done());
        self.share_room();
    }

    /// Limits the current boot's task states to the memory that earlier boots leave free.
    fn share_room(&mut self) {
        let taken = self.closing.iter().map(Followed::states_bytes).sum();
        self.present.iter_mut().for_each(|present| present.leave_room_for(taken));
    }
}
