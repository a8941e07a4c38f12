//! Collects what an item's handler reports, and passes its events to the worker's outbox.

use std::sync::Arc;

use phalanx_base::Spawn;

use crate::context::{EventSink, FromUser};
use crate::outcome::TaskEnd;
use crate::wire::{ClassId, TaskId};

/// The size after which an item's log lines are discarded.
const LOG_BYTES_MAX: usize = 64 << 10;

/// The reports of one attempt.
pub(super) struct Reports<'a> {
    pub(super) log: Vec<u8>,
    pub(super) reason: Option<String>,
    /// The last entry of the attempt's event log.
    pub(super) end: TaskEnd,
    class: &'a ClassId,
    sink: &'a EventSink,
    spawn: &'a Arc<dyn Spawn>,
    /// The ID of the attempt's event log. Only the first event opens one, so that silent items stay cheap.
    opened: Option<TaskId>,
}

impl<'a> Reports<'a> {
    pub(super) fn new(class: &'a ClassId, sink: &'a EventSink, spawn: &'a Arc<dyn Spawn>) -> Self {
        Self { log: Vec::new(), reason: None, end: TaskEnd::Stopped, class, sink, spawn, opened: None }
    }

    pub(super) async fn add(&mut self, report: FromUser) {
        match report {
            FromUser::Log(_, lines) if self.log.len() < LOG_BYTES_MAX => {
                self.log.extend(lines.iter().flat_map(|line| line.bytes().chain(*b"\n")));
            }
            FromUser::ExitReason(_, reason) => self.reason = Some(reason),
            FromUser::Emit(ref task, ..) => {
                if self.opened.is_none() {
                    self.opened = Some(task.clone());
                    self.sink.send(FromUser::OpenItemLog(task.clone(), self.class.clone())).await;
                }
                self.sink.send(report).await;
            }
            _ => {}
        }
    }
}

/// Closes the event log, also if the attempt is aborted.
impl Drop for Reports<'_> {
    fn drop(&mut self) {
        if let Some(task) = self.opened.take() {
            let message = FromUser::CloseItemLog(task, self.end.clone());
            let sink = self.sink.clone();
            self.spawn.spawn(Box::pin(async move { sink.send(message).await }));
        }
    }
}
