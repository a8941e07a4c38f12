//! Translation of a worker core's events into observations for its [`Observer`].

use phalanx_base::Boot;

use crate::observer::{Observation, Observer};
use crate::wire::TaskId;
use crate::worker::WorkerEvent;

/// Reports `event` to the observer if it corresponds to an [`Observation`].
pub(super) fn observe(observer: &dyn Observer, worker: &Boot, event: &WorkerEvent) {
    observer.observe(match event {
        WorkerEvent::Owned { owner: control, fence, given, .. } => {
            Observation::Granted { worker, control, fence: *fence, given: *given }
        }
        WorkerEvent::Orphaned => Observation::Orphaned { worker },
        WorkerEvent::RunRequest { call, under, .. }
        | WorkerEvent::RunTask { task: TaskId(call), under: Some(under), .. }
        | WorkerEvent::TaskAccepted { task: TaskId(call), under }
        | WorkerEvent::Command { call, under, .. } => {
            let (generation, fence) = *under;
            Observation::Begun { worker, call, generation, fence }
        }
        WorkerEvent::Acknowledged(task, through) => {
            Observation::Acknowledged { worker, task, through: *through }
        }
        _ => return,
    });
}
