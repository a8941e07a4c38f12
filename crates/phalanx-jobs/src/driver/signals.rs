//! The queue of signals for one task on a worker.

use std::collections::VecDeque;

use async_channel::{Receiver, Sender};

use crate::context::ToTask;
use crate::tasks::COMMANDS_MAX;
use crate::wire::CallId;

/// The capacity of a task's signal queue: the maximum number of commands, a stop request, and a few status
/// changes.
const SIGNALS_MAX: usize = COMMANDS_MAX + 8;

/// The signal queue of one task. The last slot is reserved for the stop request, because the queue can
/// otherwise fill up with expired commands that the task has not taken yet.
pub(super) struct Signals {
    queue: Sender<ToTask>,
    /// The latest signals, including all that are still in the queue. A command is listed with its call ID.
    latest: VecDeque<Option<CallId>>,
}

impl Signals {
    pub(super) fn new() -> (Self, Receiver<ToTask>) {
        let (queue, receiver) = async_channel::bounded(SIGNALS_MAX);
        (Self { queue, latest: VecDeque::new() }, receiver)
    }

    /// Queues a signal. Returns `false` if the queue is full or the task has dropped its receiver.
    pub(super) fn push(&mut self, signal: ToTask) -> bool {
        if !matches!(signal, ToTask::Stop(_)) && self.queue.len() + 1 >= SIGNALS_MAX {
            return false;
        }

        let call = match &signal {
            ToTask::Command(call, ..) => Some(call.clone()),
            ToTask::Status(_) | ToTask::Stop(_) => None,
        };
        if self.queue.try_send(signal).is_err() {
            return false;
        }

        self.latest.push_back(call);
        self.forget_received();
        true
    }

    /// Returns the commands that the task has not received and no longer can.
    pub(super) fn into_unreceived(mut self) -> Vec<CallId> {
        // The task may have passed its context to another thread.
        if self.queue.receiver_count() > 0 {
            return Vec::new();
        }

        self.forget_received();
        self.latest.into_iter().flatten().collect()
    }

    fn forget_received(&mut self) {
        let received = self.latest.len().saturating_sub(self.queue.len());
        self.latest.drain(..received);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::driver::now;
    use crate::events::{SendBudget, SendWindow};

    fn call(sequence: u64) -> CallId {
        CallId {
            caller: Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) },
            sequence,
        }
    }

    fn command(sequence: u64) -> ToTask {
        let open = SendWindow::new(SendBudget::new(0)).open_command(1).unwrap();
        ToTask::Command(call(sequence), Bytes::new(), None, open)
    }

    #[test]
    fn stop_signal_fits_in_a_full_queue() {
        let (mut signals, waiting) = Signals::new();
        let taken = (0..2 * SIGNALS_MAX as u64).filter(|sequence| signals.push(command(*sequence)));
        assert!(taken.count() >= COMMANDS_MAX);
        assert!(signals.push(ToTask::Stop(now())));
        let last = std::iter::from_fn(|| waiting.try_recv().ok()).last();
        assert!(matches!(last, Some(ToTask::Stop(_))));
    }

    #[test]
    fn commands_behind_the_last_received_signal_are_unreceived() {
        for is_receiver_dropped in [true, false] {
            let (mut signals, waiting) = Signals::new();
            for signal in [command(1), ToTask::Stop(now()), command(2), command(3)] {
                assert!(signals.push(signal));
            }
            waiting.try_recv().unwrap();
            waiting.try_recv().unwrap();

            if is_receiver_dropped {
                drop(waiting);
                assert_eq!(signals.into_unreceived(), [call(2), call(3)]);
            } else {
                assert_eq!(signals.into_unreceived(), []);
            }
        }
    }
}
