//! The route that streams a program's output.

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use phalanx::{CallOptions, OperatorRole, TaskId, WorkerHandle};
use phalanx_drivers::process::{Exit, LogState};
use phalanx_operator::api::tasks::program::{RETRY_TIMEOUT, read_log};
use phalanx_operator::api::tasks::resolve;
use phalanx_operator::api::{Method, Spec, Text};
use phalanx_operator::forms::{ApiError, TaskLogEvent, TaskName, Utf8Chunks};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::request::ApiRequest;
use crate::route::{Endpoint, Media};
use crate::stream::Message;

/// Stream a program's output so far, and with `follow` its new output until it exits.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamTaskLog {
    /// The task's full name, a prefix of it, or the number after its #.
    task: Text<TaskName>,
    /// Keep streaming until the program exits.
    #[serde(default)]
    follow: bool,
    /// The byte offset to start from, counting stdout and stderr together.
    #[serde(default)]
    since: u64,
}

impl Endpoint for StreamTaskLog {
    const SPEC: Spec = Spec::new("stream_task_log", Method::Get, "task/log", OperatorRole::Logs);
    const MEDIA: Media = Media::Events;
    type Response = TaskLogEvent;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        let (worker, task) = resolve(&request.cx, &self.task).await?;
        let options = CallOptions { idempotent: true, patience: RETRY_TIMEOUT, ..CallOptions::default() };
        let (worker, chunks) = (worker.with(options), Utf8Chunks::default());
        let mut log = LogReader { worker, task, follow: self.follow, chunks };
        // Fetch the first page without waiting, so that an error becomes the response's status.
        let (first, next) = log.page(self.since, false).await?;
        let later = unfold((log, next), |(mut log, from)| async move {
            let page = log.page(from?, log.follow).await;
            let (messages, next) = page.unwrap_or_else(|error| (vec![Message::error(&error)], None));
            Some((iter(messages), (log, next)))
        });
        request.stream(iter(first).chain(later.flatten()).boxed())
    }
}

struct LogReader {
    worker: WorkerHandle,
    task: TaskId,
    follow: bool,
    chunks: Utf8Chunks,
}

impl LogReader {
    /// Returns the messages of the page at `from`, and the offset of the next page unless the stream ends.
    async fn page(&mut self, from: u64, waits: bool) -> Result<(Vec<Message>, Option<u64>), ApiError> {
        let (page, reason) = read_log(&self.worker, &self.task, from, waits).await?;
        let gap = page.gap.map(|gap| TaskLogEvent::gap(gap, &reason));
        let exit = match page.state {
            LogState::Ended(Exit::Code(code)) => Some(TaskLogEvent::exit(Some(code.into()), None)),
            LogState::Ended(Exit::Signal(signal)) => Some(TaskLogEvent::exit(None, Some(signal))),
            LogState::Lost | LogState::GoesOn => None,
        };
        let before_gap = if gap.is_some() { self.chunks.flush() } else { Vec::new() };
        let mut chunks: Vec<_> = page.chunks.into_iter().flat_map(|chunk| self.chunks.push(chunk)).collect();
        // A running program may still complete its last character, which the next request then returns.
        if page.state != LogState::GoesOn {
            chunks.extend(self.chunks.flush());
        }
        let events = before_gap.iter().map(TaskLogEvent::chunk).chain(gap);
        let events = events.chain(chunks.iter().map(TaskLogEvent::chunk)).chain(exit);
        let continues = page.state == LogState::GoesOn && (self.follow || page.next != from);
        Ok((events.map(Message::new).collect(), continues.then_some(page.next)))
    }
}
