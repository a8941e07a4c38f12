//! The job classes under test: echo requests and two kinds of task.

use bytes::Bytes;
use phalanx::{JobClass, JobHandler, Nothing, RequestContext, TaskContext};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

/// The job class of most benchmarks. Its request echoes the payload.
pub(super) struct Load;

/// The input of a [`Load`] task.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Work {
    /// Receives and discards transfers until the task is stopped.
    Receive,
    /// Emits `events` events and waits to be stopped. The last event is `number`, and all others are
    /// [`FILLER`].
    Emit { events: u64, number: u64 },
}

/// The payload of a filler event, which no caller waits for.
pub(super) const FILLER: u64 = u64::MAX;

impl JobClass for Load {
    const NAME: &'static str = "load";
    const VERSION: u32 = 1;
    type Request = Bytes;
    type Reply = Bytes;
    type Task = Work;
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = u64;
    type Error = String;
}

/// The worker's handler for [`Load`].
pub(super) struct LoadHandler;

impl JobHandler<Load> for LoadHandler {
    async fn request(&self, _: RequestContext, payload: Bytes) -> Result<Bytes, String> {
        Ok(payload)
    }

    async fn task(&self, cx: TaskContext<Load>, work: Work) -> Result<(), String> {
        match work {
            Work::Receive => {
                while let Some(mut transfer) = cx.transfer().await {
                    while let Some(chunk) = transfer.next().await {
                        chunk.map_err(|error| error.to_string())?;
                    }
                }
            }
            Work::Emit { events, number } => {
                for event in (1..events).map(|_| FILLER).chain([number]) {
                    cx.emit(event).await.map_err(|error| error.to_string())?;
                }
                // No commands are sent, so the first signal is the stop request.
                cx.recv().await;
            }
        }
        Ok(())
    }
}

/// An echo job class whose handler waits for another async task.
pub(super) struct Delegated;

impl JobClass for Delegated {
    const NAME: &'static str = "passed";
    const VERSION: u32 = 1;
    type Request = Bytes;
    type Reply = Bytes;
    type Task = Nothing;
    type Output = Nothing;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = String;
}

/// The capacity of the queue to the task that responds to requests.
const QUEUE_CAPACITY: usize = 1_024;

/// A handler that delegates every request to one async task, as in the actor pattern.
pub(super) struct DelegatingHandler(mpsc::Sender<(Bytes, oneshot::Sender<Bytes>)>);

impl DelegatingHandler {
    pub(super) fn start() -> Self {
        let (sender, mut requests) = mpsc::channel::<(Bytes, oneshot::Sender<Bytes>)>(QUEUE_CAPACITY);
        tokio::spawn(async move {
            while let Some((payload, answer)) = requests.recv().await {
                // The caller may have cancelled the request.
                let _ = answer.send(payload);
            }
        });
        Self(sender)
    }
}

impl JobHandler<Delegated> for DelegatingHandler {
    async fn request(&self, _: RequestContext, payload: Bytes) -> Result<Bytes, String> {
        let (answer, answered) = oneshot::channel();
        self.0.send((payload, answer)).await.map_err(|error| error.to_string())?;
        answered.await.map_err(|error| error.to_string())
    }
}
