//! Event handling in a worker's proxy: receiving log entries, processing handler results and sending
//! acknowledgements.

use std::time::Instant;

use phalanx_base::{Fence, NodeStatus, planted};

use super::boots::BatchResult;
use super::event_logs::{BootLogs, PendingAck};
use super::proxy::Proxy;
use super::{ControlEvent, Effects};
use crate::lifecycle::EndSummary;
use crate::ownership::Owners;
use crate::session::Violation;
use crate::wire::{Ack, Beat, Ending, EventEntry, TaskSnapshot};

impl Proxy {
    /// Handles a snapshot, in which the worker reports the position of one of its event logs.
    pub(super) fn handle_snapshot(
        &mut self,
        now: Instant,
        snapshot: TaskSnapshot,
        owners: &dyn Owners,
        fx: &mut Effects,
    ) -> Result<(), Violation> {
        let Some(logs) = self.boots.current_mut() else { return Ok(()) };
        let fence = snapshot.fence;
        let task = snapshot.task.clone();
        let handled = logs.resume(snapshot)?;
        logs.report_started(&task, fx);
        logs.dismiss_if_lost(&task, fx);
        if let Some(handled) = handled {
            self.ack(fence, handled, fx);
        }
        self.allow_events(now, fence, owners, fx);
        Ok(())
    }

    /// Sends the worker its first heartbeat, but only after the snapshots of all its event logs have arrived.
    /// The worker sends no events before that heartbeat. Without this wait, events could overtake the
    /// snapshots, because they use another lane.
    pub(super) fn allow_events(&mut self, now: Instant, fence: Fence, owners: &dyn Owners, fx: &mut Effects) {
        if let Some(link) = &self.link
            && self.boots.current().is_some_and(BootLogs::is_resumed)
        {
            fx.send(link.link, Beat { fence, roster: owners.roster(), standbys: None });
            self.boots.report_lost_tasks(now, fx);
            if self.claim.serves_events() {
                self.boots.dispatch_all(now, fx);
            }
        }
    }

    /// Handles an event log entry from the worker.
    pub(super) fn handle_event(
        &mut self,
        now: Instant,
        event: EventEntry,
        fx: &mut Effects,
    ) -> Result<(), Violation> {
        if let Some(class) = event.opened_class() {
            return self.boots.current_mut().map_or(Ok(()), |logs| logs.open_item(event.task, class));
        }

        self.ack_too_early(&event, fx);
        let Some(logs) = self.boots.current_mut() else { return Ok(()) };
        let task = event.task.clone();
        let end = event.body.end().map(EndSummary::from);
        let sequence = event.sequence;
        match logs.receive(event)? {
            true => fx.event(ControlEvent::Redelivered(1)),
            false => {
                logs.record_trace(&task, sequence, fx.trace);
                logs.report_lifecycle(&task, end, fx);
            }
        }
        if self.claim.serves_events() {
            self.boots.dispatch(now, &task, fx);
        }
        Ok(())
    }

    /// Handles a task's exit status from the worker. Ignores tasks that this proxy does not track for the
    /// worker.
    pub(super) fn handle_exit_status(&self, ending: Ending, fx: &mut Effects) {
        let Ending { task, ending, .. } = ending;
        if self.boots.current().is_some_and(|logs| logs.contains(&task)) {
            fx.exit_status(self.worker.clone(), task, ending.shortened());
        }
    }

    /// Acknowledges a batch of events that the event handler has finished, and dispatches the next batches.
    pub(super) fn handle_returned(&mut self, now: Instant, result: BatchResult<'_>, fx: &mut Effects) {
        let task = result.task;
        if let Some(handled) = self.boots.handle_returned(now, result, fx) {
            if self.claim.serves_events() {
                self.boots.dispatch(now, task, fx);
            }
            if let Some(fence) = self.fence() {
                self.ack(fence, handled, fx);
                self.offer_when_idle(now, fx);
            }
        }
        // A finished batch frees capacity for deferred ones.
        self.boots.dispatch_held_back(now, self.claim.serves_events(), fx);
    }

    /// Lets the handlers of a hosted worker finish, because this node shuts down. Returns the number of tasks to wait for.
    pub(super) fn wind_down(&mut self, now: Instant, expects_stop: bool, fx: &mut Effects) -> usize {
        // The status can overtake the last ends.
        let is_stopping = expects_stop
            || self.status == NodeStatus::Stopping
            || (self.status == NodeStatus::Stopped && self.reported.tasks == 0);
        match self.boots.current_mut() {
            Some(logs) if self.claim.serves_events() => logs.wind_down(now, is_stopping, fx),
            _ => 0,
        }
    }

    /// Acknowledges the entries of tasks that have been declared lost.
    pub(super) fn ack_discarded(&mut self, fx: &mut Effects) {
        let (Some(fence), Some(logs)) = (self.fence(), self.boots.current_mut()) else { return };
        for discarded in std::mem::take(&mut logs.discarded) {
            self.ack(fence, discarded, fx);
        }
    }

    /// Injected bug: acknowledges an event on arrival, before its handler has run.
    fn ack_too_early(&self, event: &EventEntry, fx: &mut Effects) {
        if let (true, Some(link)) = (planted!("ack-before-handler"), &self.link) {
            let fence = event.fence;
            let through = event.sequence;
            let task = event.task.clone();
            fx.send(link.link, Ack { fence, task, through, checkpoint: None });
        }
    }

    fn ack(&mut self, fence: Fence, handled: PendingAck, fx: &mut Effects) {
        if let Some(link) = &self.link {
            if let Some(logs) = self.boots.current_mut() {
                logs.acknowledge(&handled);
            }
            let PendingAck { task, through, checkpoint, .. } = handled;
            fx.send(link.link, Ack { fence, task, through, checkpoint });
        }
    }
}
