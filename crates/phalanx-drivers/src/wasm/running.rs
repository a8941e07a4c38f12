//! Runs a guest as a call or a task. The guest has its own thread and sends its task requests for events and
//! commands.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::{CommandReply, Signal, TaskContext};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::sleep;

use super::ask::{Ask, Waited};
use super::class::{Entry, Returned, Wasm};
use super::error::WasmError;
use super::execution::{self, Start};
use super::server::WasmHost;
use super::stop::Waiting;

/// The capacity of a guest's request channel. A guest makes one request at a time.
const ASKS_MAX: usize = 1;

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
    let (task, asks) = mpsc::channel(ASKS_MAX);
    let waiting = Waiting::default();
    let (function, stop) = (entry.function.clone(), waiting.stop());
    let start = Start { running, function, input, data, stop, task: Some(task) };
    let machine = host.machine().clone();
    let guest = cx.blocking(move || {
        let _permit = permit;
        execution::run(&machine, start)
    });
    // Record the timeout before dropping anything, because a guest whose request is dropped checks for the
    // reason.
    let time_is_over = async {
        sleep(host.machine().limits.task_time).await;
        waiting.time_out();
    };
    tokio::pin!(guest, time_is_over);
    let mut answering = Answering { cx, command: None, is_stopping: false };
    let mut is_over = false;
    let mut asks = Some(asks);
    loop {
        // Serve the guest's requests one at a time until it ends.
        let answered = async {
            match asks.as_mut() {
                Some(asks) => match asks.recv().await {
                    Some(ask) => answering.answer(ask).await,
                    None => pending().await,
                },
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            ended = &mut guest => return ended.unwrap_or(Err(WasmError::Panicked)),
            () = &mut time_is_over, if !is_over => is_over = true,
            () = answered => {}
        }
        if is_over {
            // Dropping the receiver fails any pending request. The guest then finds the timeout as the
            // reason.
            asks = None;
        }
    }
}

/// The task's handler for its guest's requests.
struct Answering<'a> {
    cx: &'a TaskContext<Wasm>,
    command: Option<CommandReply<Wasm>>,
    is_stopping: bool,
}

impl Answering<'_> {
    /// Handles one request. Send errors are ignored, because the guest may be gone.
    async fn answer(&mut self, ask: Ask) {
        match ask {
            Ask::Emit(event, answer) => {
                let _ = answer.send(self.cx.emit(event).await.is_ok());
            }
            Ask::Wait(time, answer) => {
                // Waiting again abandons the previous command without a reply.
                self.command = None;
                let waited = self.wait(time.max(WAIT_MIN)).await;
                let _ = answer.send(waited);
            }
            Ask::Reply(reply, answer) => {
                let command = self.command.take();
                let _ = answer.send(command.is_some());
                if let Some(command) = command {
                    command.send(Ok(reply)).await;
                }
            }
        }
    }

    async fn wait(&mut self, time: Duration) -> Waited {
        let time_is_over = sleep(time);
        tokio::pin!(time_is_over);
        while !self.is_stopping {
            let signal = tokio::select! {
                biased;
                signal = self.cx.recv() => signal,
                () = &mut time_is_over => return Waited::Nothing,
            };
            match signal {
                Some(Signal::Command(command, reply)) => {
                    self.command = Some(reply);
                    return Waited::Command(command);
                }
                Some(Signal::Status(_)) => {}
                Some(Signal::Stop { .. }) | None => self.is_stopping = true,
            }
        }
        Waited::Stopping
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
    let waiting = Waiting::default();
    let (function, stop) = (entry.function.clone(), waiting.stop());
    let start = Start { running, function, input, data, stop, task: None };
    let machine: Arc<_> = host.machine().clone();
    let guest = cx.blocking(move || {
        let _permit = permit;
        execution::run(&machine, start)
    });
    let ended = guest.await.unwrap_or(Err(WasmError::Panicked));
    drop(waiting);
    ended
}
