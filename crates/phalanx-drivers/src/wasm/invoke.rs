//! Runs a guest as a call or a task. The guest runs on its own thread. To emit events and receive commands,
//! it sends requests to its async task.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::{CommandReply, Signal, TaskContext};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::sleep;

use super::class::{Entry, Returned, Wasm};
use super::error::WasmError;
use super::execution::{self, Start};
use super::request::{GuestRequest, WaitOutcome};
use super::server::WasmHost;
use super::stop::StopGuard;

/// The capacity of a guest's request channel. A guest makes one request at a time.
const REQUESTS_MAX: usize = 1;

/// The minimum wait for a command, so that a polling guest does not monopolize a core.
const WAIT_MIN: Duration = Duration::from_millis(1);

/// Runs a guest as a task until it ends.
pub(super) async fn run(
    host: &WasmHost,
    cx: &TaskContext<Wasm>,
    permit: OwnedSemaphorePermit,
    entry: &Entry,
    input: Bytes,
) -> Result<Returned, WasmError> {
    let (running, data) = host.store().begin(entry)?;
    let (task, requests) = mpsc::channel(REQUESTS_MAX);
    let stop_guard = StopGuard::default();
    let (function, stop) = (entry.function.clone(), stop_guard.stop());
    let start = Start { running, function, input, data, stop, task: Some(task) };
    let machine = host.machine().clone();
    let guest = cx.blocking(move || {
        let _permit = permit;
        execution::run(&machine, start)
    });
    // Record the timeout before dropping anything, because a guest whose request is dropped looks up why it
    // was stopped.
    let task_timeout = async {
        sleep(host.machine().limits.task_time).await;
        stop_guard.time_out();
    };
    tokio::pin!(guest, task_timeout);
    let mut responder = Responder { cx, command: None, is_stopping: false };
    let mut has_timed_out = false;
    let mut requests = Some(requests);
    loop {
        // Serve the guest's requests one at a time until it ends.
        let served = async {
            match requests.as_mut() {
                Some(requests) => match requests.recv().await {
                    Some(request) => responder.respond(request).await,
                    None => pending().await,
                },
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            ended = &mut guest => return ended.unwrap_or(Err(WasmError::Panicked)),
            () = &mut task_timeout, if !has_timed_out => has_timed_out = true,
            () = served => {}
        }
        if has_timed_out {
            // Dropping the receiver fails any pending request. The guest then finds the timeout as the
            // reason.
            requests = None;
        }
    }
}

/// The task's handler for its guest's requests.
struct Responder<'a> {
    cx: &'a TaskContext<Wasm>,
    command: Option<CommandReply<Wasm>>,
    is_stopping: bool,
}

impl Responder<'_> {
    /// Handles one request. Send errors are ignored, because the guest may be gone.
    async fn respond(&mut self, request: GuestRequest) {
        match request {
            GuestRequest::Emit(event, sender) => {
                let _ = sender.send(self.cx.emit(event).await.is_ok());
            }
            GuestRequest::Wait(time, sender) => {
                // Waiting again abandons the previous command without a reply.
                self.command = None;
                let waited = self.wait(time.max(WAIT_MIN)).await;
                let _ = sender.send(waited);
            }
            GuestRequest::Reply(reply, sender) => {
                let command = self.command.take();
                let _ = sender.send(command.is_some());
                if let Some(command) = command {
                    command.send(Ok(reply)).await;
                }
            }
        }
    }

    async fn wait(&mut self, time: Duration) -> WaitOutcome {
        let expired = sleep(time);
        tokio::pin!(expired);
        while !self.is_stopping {
            let signal = tokio::select! {
                biased;
                signal = self.cx.recv() => signal,
                () = &mut expired => return WaitOutcome::TimedOut,
            };
            match signal {
                Some(Signal::Command(command, reply)) => {
                    self.command = Some(reply);
                    return WaitOutcome::Command(command);
                }
                Some(Signal::Status(_)) => {}
                Some(Signal::Stop { .. }) | None => self.is_stopping = true,
            }
        }
        WaitOutcome::Stopping
    }
}

/// Runs a guest as a call. Dropping the future stops the guest.
pub(super) async fn call(
    host: &WasmHost,
    cx: &phalanx_jobs::RequestContext,
    permit: OwnedSemaphorePermit,
    entry: &Entry,
    input: Bytes,
) -> Result<Returned, WasmError> {
    let (running, data) = host.store().begin(entry)?;
    let stop_guard = StopGuard::default();
    let (function, stop) = (entry.function.clone(), stop_guard.stop());
    let start = Start { running, function, input, data, stop, task: None };
    let machine: Arc<_> = host.machine().clone();
    let guest = cx.blocking(move || {
        let _permit = permit;
        execution::run(&machine, start)
    });
    let ended = guest.await.unwrap_or(Err(WasmError::Panicked));
    drop(stop_guard);
    ended
}
