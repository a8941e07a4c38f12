//! The reads of handler states that wait on a worker. A read sees every event that its task had sent before it.

use phalanx_base::sorted::SortedMap;
use tokio::sync::oneshot;

use crate::events::Outbox;
use crate::task_queries::TaskAnswer;
use crate::wire::TaskId;

/// The waiting reads of each task.
#[derive(Default)]
pub(super) struct StateReads(SortedMap<TaskId, Vec<Read>>);

struct Read {
    /// The last entry that the state must reflect.
    through: u64,
    reply: oneshot::Sender<TaskAnswer>,
}

impl StateReads {
    pub(super) fn begin(&mut self, outbox: &Outbox, task: &TaskId, reply: oneshot::Sender<TaskAnswer>) {
        let through = outbox.last_sequence(task).unwrap_or(0);
        self.0.entry(task.clone()).or_default().push(Read { through, reply });
        self.answer(outbox, task);
    }

    /// Answers each read of `task` whose earlier entries have been acknowledged. Drops the reads that were cancelled.
    pub(super) fn answer(&mut self, outbox: &Outbox, task: &TaskId) {
        let Some(reads) = self.0.remove(task) else { return };

        let mut waiting = Vec::new();
        for read in reads {
            match outbox.state_after(task, read.through) {
                Some(state) => drop(read.reply.send(TaskAnswer::State(state))),
                None if read.reply.is_closed() => {}
                None => waiting.push(read),
            }
        }
        if !waiting.is_empty() {
            self.0.insert(task.clone(), waiting);
        }
    }
}
