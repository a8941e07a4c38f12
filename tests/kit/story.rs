//! A simple job class for the end-to-end tests that run nodes as separate processes.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use phalanx::{JobClass, JobHandler, NodeStatus, RequestContext, Signal, TaskContext};
use serde::{Deserialize, Serialize};

/// The job class of the `stories` tests.
#[derive(Debug)]
pub struct Story;

/// A request to a [`Story`] worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoryRequest {
    /// Responds with the sum of two numbers.
    Add(u64, u64),
    /// Records that the request has started, and responds after a delay. The fields are the request's number
    /// and the delay in milliseconds.
    Later(u64, u64),
    /// Responds with how many times the request with this number has started.
    Begun(u64),
    /// Fails with the given text.
    Fail(String),
    /// Panics with the given text.
    Panic(String),
    /// Blocks the thread for the given milliseconds.
    Block(u64),
}

/// The behavior of a [`Story`] task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoryTask {
    /// Sums the numbers in its commands until it gets a zero or a stop signal. Emits each change of the
    /// worker's status.
    Listen,
    /// Panics with the given text.
    Panic(String),
}

impl JobClass for Story {
    const NAME: &'static str = "story";
    const VERSION: u32 = 1;
    type Request = StoryRequest;
    type Reply = u64;
    type Task = StoryTask;
    type Output = u64;
    type Command = u64;
    /// The sum of the numbers that the task has received as commands, and the last worker status that it has
    /// received.
    type CommandReply = (u64, Option<NodeStatus>);
    type Event = NodeStatus;
    type Error = String;
}

/// The worker's handler for [`Story`].
#[derive(Debug, Default)]
pub struct StoryHandler {
    begun: Mutex<BTreeMap<u64, u64>>,
}

impl StoryHandler {
    fn begun(&self, number: u64, more: u64) -> u64 {
        let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
        let count = begun.entry(number).or_default();
        *count += more;
        *count
    }
}

impl JobHandler<Story> for StoryHandler {
    async fn request(&self, _: RequestContext, request: StoryRequest) -> Result<u64, String> {
        match request {
            StoryRequest::Add(a, b) => a.checked_add(b).ok_or_else(|| "the sum is too large".to_owned()),
            StoryRequest::Later(number, milliseconds) => {
                self.begun(number, 1);
                tokio::time::sleep(Duration::from_millis(milliseconds)).await;
                Ok(number)
            }
            StoryRequest::Begun(number) => Ok(self.begun(number, 0)),
            StoryRequest::Fail(text) => Err(text),
            StoryRequest::Panic(text) => panic!("{text}"),
            StoryRequest::Block(milliseconds) => {
                // Blocking the thread is the fault under test.
                std::thread::sleep(Duration::from_millis(milliseconds));
                Ok(milliseconds)
            }
        }
    }

    async fn task(&self, cx: TaskContext<Story>, task: StoryTask) -> Result<u64, String> {
        if let StoryTask::Panic(text) = task {
            panic!("{text}");
        }
        let (mut sum, mut last_status) = (0, None);
        while let Some(signal) = cx.recv().await {
            match signal {
                Signal::Command(0, reply) => {
                    reply.send(Ok((sum, last_status))).await;
                    return Ok(sum);
                }
                Signal::Command(number, reply) => {
                    sum += number;
                    reply.send(Ok((sum, last_status))).await;
                }
                Signal::Status(status) => {
                    last_status = Some(status);
                    cx.emit(status).await.map_err(|error| error.to_string())?;
                }
                Signal::Stop { .. } => return Err(format!("stopped at {sum}")),
            }
        }
        Err("the worker has ended".to_owned())
    }
}
