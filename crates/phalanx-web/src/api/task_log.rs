//! The route that streams a program's output.

use std::collections::VecDeque;
use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use phalanx::{CallOptions, TaskId, WorkerHandle};
use phalanx_drivers::process::{Exit, LogState, ProgramError, follow, why_missing};
use phalanx_operator::forms::{TaskName, Trouble, Why, chunk_form, exit_form, find, gap_form};

use crate::request::ApiRequest;
use crate::route::{Route, optional, required};
use crate::stream::Message;

/// How long a poll waits for new output.
const PAGE_WAIT: Duration = Duration::from_secs(10);

/// How long a request for output is retried while links and owners change.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const ROUTES: &[Route] = &[Route::get(
    "task/log",
    "Stream a program's output so far, and with `follow` its new output until it exits",
    &[
        required("task", "The task's full name, a prefix of it, or the number after its #"),
        optional("follow", "Set to true to keep streaming until the program exits"),
        optional("since", "The byte offset to start from, counting stdout and stderr together"),
    ],
    "data: {\"offset\": 0, \"stream\": \"stdout\", \"text\": \"good morning\\n\", \"hex\": null}",
    |request| Box::pin(log(request)),
)];

/// A reader of a task's log, with its current offset.
struct LogReader {
    worker: WorkerHandle,
    task: TaskId,
    from: u64,
    follow_log: bool,
    /// Whether the reader has caught up with the output so far.
    is_at_end: bool,
    /// Whether the log has ended, so that no more output will come.
    has_ended: bool,
}

fn program_error(error: &ProgramError) -> Trouble {
    Trouble::of_call(error, ToString::to_string)
}

impl LogReader {
    /// Fetches the next page of the log, and returns it as stream messages.
    async fn next(&mut self) -> Result<VecDeque<Message>, Trouble> {
        let mut messages = VecDeque::new();
        let wait = if self.follow_log { PAGE_WAIT } else { Duration::ZERO };
        let page =
            follow(&self.worker, &self.task, self.from, wait).await.map_err(|error| program_error(&error))?;
        if let Some(gap) = page.gap {
            // If the worker cannot explain the gap, still deliver the rest of the page.
            let why =
                why_missing(&self.worker, &self.task, gap.to.saturating_sub(1)).await.unwrap_or_default();
            messages.push_back(Message::new(gap_form(gap, &why.map_or(Why::Dropped, Why::Disk))));
        }
        messages.extend(page.chunks.iter().map(|chunk| Message::new(chunk_form(chunk))));
        self.is_at_end = page.next == self.from;
        self.from = page.next;
        match page.state {
            LogState::Ended(exit) => {
                let (code, signal) = match exit {
                    Exit::Code(code) => (Some(code.into()), None),
                    Exit::Signal(signal) => (None, Some(signal)),
                };
                messages.push_back(Message::new(exit_form(code, signal)));
                self.has_ended = true;
            }
            LogState::Lost => self.has_ended = true,
            LogState::GoesOn => {}
        }
        Ok(messages)
    }
}

async fn log(request: ApiRequest) -> Result<Response, Trouble> {
    let (name, follow_log) =
        (request.query.required::<TaskName>("task")?, request.query.one("follow")?.unwrap_or(false));
    let from = request.query.one("since")?.unwrap_or(0);
    let (mut client, calls) = request.client_and_calls().await?;
    let (node, task) = find(&mut client, &calls, &name).await?;
    let options = CallOptions { idempotent: true, patience: RETRY_TIMEOUT, ..CallOptions::default() };
    let mut log = LogReader {
        worker: calls.worker(&node).with(options),
        task,
        from,
        follow_log: false,
        is_at_end: false,
        has_ended: false,
    };
    // Fetch the first page without waiting, so that an error becomes the response's status.
    let first = log.next().await?;
    log.follow_log = follow_log;
    let later = unfold(log, |mut log| async move {
        if log.has_ended || log.is_at_end && !log.follow_log {
            return None;
        }
        let messages = log.next().await.unwrap_or_else(|error| {
            log.has_ended = true;
            VecDeque::from([Message::error(&error)])
        });
        Some((iter(messages), log))
    });
    request.stream(iter(first).chain(later.flatten()).boxed())
}
