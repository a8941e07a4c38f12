//! The queue of signals for one task on a worker.

use async_channel::{Receiver, Sender, TrySendError};

use crate::context::ToTask;
use crate::tasks::COMMANDS_MAX;

/// The capacity of a task's signal queue: the maximum number of commands, a stop request, and a few status
/// changes.
const SIGNALS_MAX: usize = COMMANDS_MAX + 8;

/// The signal queue of one task. The last slot is reserved for the stop request, because the queue can
/// otherwise fill up with expired commands that the task has not taken yet.
pub(super) struct Signals(Sender<ToTask>);

impl Signals {
    pub(super) fn new() -> (Self, Receiver<ToTask>) {
        let (sender, receiver) = async_channel::bounded(SIGNALS_MAX);
        (Self(sender), receiver)
    }

    /// Queues a signal. Returns it as an error if the queue is full or the task has dropped its receiver.
    pub(super) fn push(&self, signal: ToTask) -> Result<(), ToTask> {
        if !matches!(signal, ToTask::Stop(_)) && self.0.len() + 1 >= SIGNALS_MAX {
            return Err(signal);
        }
        self.0.try_send(signal).map_err(TrySendError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::driver::now;
    use crate::wire::CallId;

    #[test]
    fn stop_signal_fits_in_a_full_queue() {
        let (signals, waiting) = Signals::new();
        let caller = Boot { node: NodeId::new("a").unwrap(), generation: Generation::from_u64(1) };
        let command =
            |sequence| ToTask::Command(CallId { caller: caller.clone(), sequence }, Bytes::new(), None);
        let taken = (0..2 * SIGNALS_MAX as u64).filter(|sequence| signals.push(command(*sequence)).is_ok());
        assert!(taken.count() >= COMMANDS_MAX);
        assert!(signals.push(ToTask::Stop(now())).is_ok());
        let last = std::iter::from_fn(|| waiting.try_recv().ok()).last();
        assert!(matches!(last, Some(ToTask::Stop(_))));
    }
}
