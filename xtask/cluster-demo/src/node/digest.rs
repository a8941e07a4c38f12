//! The demo's main job class. A task receives a file, emits progress events, and returns the file's hash and
//! counts.

use std::time::Duration;

use phalanx::{
    EventContext, EventHandler, JobClass, JobHandler, Nothing, RequestContext, TaskContext, TaskError,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::parent::notify;
use crate::protocol::{Counter, Handled, Notice, Summary};

/// How long a task waits for the next chunk of its file. The sender may have been killed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of progress events per file.
const PROGRESS_STEPS: u64 = 4;

/// The job class that hashes a file and counts its lines and words.
pub(crate) struct Digest;

/// The input of a `Digest` task: the name and size of the file that follows as a transfer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) bytes: u64,
}

impl JobClass for Digest {
    const NAME: &'static str = "digest";
    const VERSION: u32 = 1;
    type Request = u64;
    type Reply = u64;
    type Task = File;
    type Output = Summary;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u64;
    type Error = String;
}

/// The worker-side handler of `Digest`.
pub(crate) struct Digester;

impl JobHandler<Digest> for Digester {
    async fn request(&self, _: RequestContext, number: u64) -> Result<u64, String> {
        Ok(number)
    }

    async fn task(&self, cx: TaskContext<Digest>, file: File) -> Result<Summary, String> {
        let slow = |_| format!("received no data of {} for {IDLE_TIMEOUT:?}", file.name);
        let mut transfer =
            timeout(IDLE_TIMEOUT, cx.transfer()).await.map_err(slow)?.ok_or("the worker is stopping")?;
        let mut counter = Counter::default();
        let mut emitted = 0;
        while let Some(chunk) = timeout(IDLE_TIMEOUT, transfer.next()).await.map_err(slow)? {
            counter.add(&chunk.map_err(|error| error.to_string())?);
            let step = counter.bytes() * PROGRESS_STEPS / file.bytes.max(1);
            while emitted < step {
                emitted += 1;
                cx.emit(counter.bytes()).await.map_err(|error| error.to_string())?;
            }
        }
        Ok(counter.summary())
    }
}

/// The event handler of `Digest` on control nodes. Reports each event to the parent before the event is
/// acknowledged.
pub(crate) struct EventReporter;

impl EventHandler<Digest> for EventReporter {
    /// The number of the task's events handled so far, on any control node.
    type State = u64;

    async fn event(&self, cx: &EventContext, seen: &mut u64, _: u64) {
        *seen += 1;
        report_handled(cx, cx.sequence, false);
    }

    async fn gap(&self, cx: &EventContext, _: &mut u64, missing: std::ops::RangeInclusive<u64>) {
        notify(&Notice::Gap {
            worker: cx.worker.to_string(),
            from: *missing.start(),
            through: *missing.end(),
        });
    }

    async fn ended(&self, cx: &EventContext, _: &mut u64, _: Result<Summary, TaskError<String>>) {
        report_handled(cx, cx.sequence, true);
    }
}

fn report_handled(cx: &EventContext, sequence: u64, ended: bool) {
    notify(&Notice::Handled(Handled {
        worker: cx.worker.to_string(),
        task: format!("{}/{}", cx.generation, cx.task),
        sequence,
        ended,
    }));
}
