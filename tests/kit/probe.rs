//! A job class whose input selects its behavior: succeed, fail, block or hang.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use phalanx::{
    JobClass, JobHandler, NodeId, NodeStatus, OutgoingTransfer, RequestContext, Signal, TaskContext,
    Transfer, TransferError,
};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, Unfinished};

/// The job class that most tests use.
#[derive(Debug)]
pub struct Probe;

/// A request to a [`Probe`] worker. The first number of `Echo`, `Hang` and `Block` identifies the request in
/// the [`Ledger`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeRequest {
    /// Responds with the given text.
    Echo(u64, String),
    /// Fails with the given text.
    Fail(String),
    /// Panics with the given text.
    Panic(String),
    /// Never responds.
    Hang(u64),
    /// Blocks the thread for the number of milliseconds in the second field, then responds.
    Block(u64, u64),
}

/// The response to a [`ProbeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReply {
    /// The worker that responded.
    pub worker: NodeId,
    /// The echoed text.
    pub text: String,
}

/// The behavior of a [`Probe`] task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Emits the numbers from 1 to the given one, then ends.
    Count(u64),
    /// Emits the next number at the given interval in milliseconds, until it gets a `Finish` command.
    Tick(u64),
    /// Handles commands, receives transfers and serves each [`FetchMode`], until it gets a `Finish` command
    /// or a stop signal.
    Listen,
    /// Emits each change of the worker's status, until it gets a stop signal.
    Watch,
    /// Ignores commands and stop signals. The number identifies the task in the [`Ledger`].
    Deaf(u64),
    /// Aborts the first transfer after receiving one chunk of it, then behaves like `Listen`.
    Reject,
    /// Fails with the given text.
    Fail(String),
    /// Panics with the given text.
    Panic(String),
}

/// How a [`Work::Listen`] task serves a fetch. Each variant first sends the given number of bytes of
/// [`content`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchMode {
    /// Completes the transfer after sending the bytes.
    Complete(u64),
    /// Fails the transfer after sending the bytes.
    Failing(u64),
    /// Drops the transfer after sending the bytes.
    Dropped(u64),
    /// Keeps sending a byte every 20 ms, and never completes the transfer.
    Stuck(u64),
}

impl FetchMode {
    /// Encodes this mode as the note (the request bytes) that a caller sends when it fetches data from a
    /// task.
    #[must_use]
    pub fn note(&self) -> Bytes {
        let (tag, length) = match self {
            Self::Complete(length) => (0, length),
            Self::Failing(length) => (1, length),
            Self::Dropped(length) => (2, length),
            Self::Stuck(length) => (3, length),
        };
        [&[tag][..], &length.to_le_bytes()].concat().into()
    }

    fn from_note(note: &[u8]) -> Option<Self> {
        let (tag, length) = note.split_first()?;
        let length = u64::from_le_bytes(length.try_into().ok()?);
        Some(match tag {
            0 => Self::Complete(length),
            1 => Self::Failing(length),
            2 => Self::Dropped(length),
            3 => Self::Stuck(length),
            _ => return None,
        })
    }
}

/// Returns `length` bytes of test data, starting at offset `from`. The pattern's period is 251, so that
/// chunks with power-of-two sizes differ.
#[must_use]
pub fn content(from: u64, length: usize) -> Vec<u8> {
    let round: Vec<u8> = (0..=250).collect();
    let begin = usize::try_from(from % 251).unwrap_or(0);
    let mut bytes = round.repeat((begin + length).div_ceil(251));
    bytes.drain(..begin);
    bytes.truncate(length);
    bytes
}

/// A command for a running [`Probe`] task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeCommand {
    /// Records a number, and replies with the count of recorded numbers.
    Note(u64),
    /// Emits the next numbers, up to the given one.
    Emit(u64),
    /// Replies with the number of bytes that the task has sent in fetches so far.
    BytesSent,
    /// Fails the command with the given text.
    Refuse(String),
    /// Ends the task successfully, with the recorded numbers as its output.
    Finish,
}

/// An event that a [`Probe`] task emits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeEvent {
    /// The next number in the task's sequence 1, 2, 3, and so on.
    Number(u64),
    /// A transfer completed. The fields hold the byte count and hash on the task's side.
    Received {
        /// The number of bytes transferred.
        bytes: u64,
        /// The BLAKE3 hash of the transferred bytes.
        blake3: [u8; 32],
    },
    /// A transfer failed, with the reason.
    Broken(String),
    /// The worker's status changed to this value.
    Status(NodeStatus),
}

/// The error type of [`Probe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeError(
    /// The error message.
    pub String,
);

impl JobClass for Probe {
    const NAME: &'static str = "probe";
    const VERSION: u32 = 1;
    type Request = ProbeRequest;
    type Reply = ProbeReply;
    type Task = Work;
    type Output = String;
    type Command = ProbeCommand;
    type CommandReply = u64;
    type Event = ProbeEvent;
    type Error = ProbeError;
}

/// The worker's handler for [`Probe`].
#[derive(Debug, Clone, Default)]
pub struct ProbeHandler {
    ledger: Ledger,
}

impl ProbeHandler {
    /// Creates a handler that records its work in `ledger`.
    #[must_use]
    pub fn new(ledger: &Ledger) -> Self {
        Self { ledger: ledger.clone() }
    }
}

impl JobHandler<Probe> for ProbeHandler {
    async fn request(&self, cx: RequestContext, request: ProbeRequest) -> Result<ProbeReply, ProbeError> {
        let answer = |text: String| Ok(ProbeReply { worker: cx.worker().clone(), text });
        match request {
            ProbeRequest::Echo(number, text) => {
                self.ledger.begin(number).finish();
                answer(text)
            }
            ProbeRequest::Fail(text) => Err(ProbeError(text)),
            ProbeRequest::Panic(text) => panic!("{text}"),
            ProbeRequest::Hang(number) => {
                let _unfinished = self.ledger.begin(number);
                pending().await
            }
            ProbeRequest::Block(number, milliseconds) => {
                let unfinished = self.ledger.begin(number);
                // Blocking the thread is the fault under test.
                std::thread::sleep(Duration::from_millis(milliseconds));
                unfinished.finish();
                answer(String::new())
            }
        }
    }

    async fn task(&self, cx: TaskContext<Probe>, work: Work) -> Result<String, ProbeError> {
        let mut task = Running { cx: &cx, emitted: 0, noted: Vec::new(), sent: Arc::default() };
        match work {
            Work::Count(last) => {
                task.emit_up_to(last).await?;
                Ok(format!("counted to {last}"))
            }
            Work::Tick(milliseconds) => task.run(Some(Duration::from_millis(milliseconds))).await,
            Work::Listen => task.run(None).await,
            Work::Watch => task.watch().await,
            Work::Deaf(number) => {
                let _unfinished: Unfinished = self.ledger.begin(number);
                pending().await
            }
            Work::Reject => {
                let mut transfer = cx.transfer().await.ok_or_else(shutdown_error)?;
                transfer.next().await;
                drop(transfer);
                task.run(None).await
            }
            Work::Fail(text) => Err(ProbeError(text)),
            Work::Panic(text) => panic!("{text}"),
        }
    }
}

fn shutdown_error() -> ProbeError {
    ProbeError("the worker stops".to_owned())
}

struct Running<'a> {
    cx: &'a TaskContext<Probe>,
    emitted: u64,
    noted: Vec<u64>,
    sent: Arc<AtomicU64>,
}

impl Running<'_> {
    /// Emits the next numbers, up to `last`.
    async fn emit_up_to(&mut self, last: u64) -> Result<(), ProbeError> {
        while self.emitted < last {
            self.emitted += 1;
            self.emit(ProbeEvent::Number(self.emitted)).await?;
        }
        Ok(())
    }

    async fn emit(&self, event: ProbeEvent) -> Result<(), ProbeError> {
        self.cx.emit(event).await.map_err(|error| ProbeError(error.to_string()))
    }

    async fn run(mut self, tick: Option<Duration>) -> Result<String, ProbeError> {
        let mut transfers = FuturesUnordered::new();
        loop {
            let next_tick = async {
                match tick {
                    Some(tick) => tokio::time::sleep(tick).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                signal = self.cx.recv() => match signal.ok_or_else(shutdown_error)? {
                    Signal::Command(ProbeCommand::Note(number), reply) => {
                        self.noted.push(number);
                        reply.send(Ok(self.noted.len() as u64)).await;
                    }
                    Signal::Command(ProbeCommand::Emit(last), reply) => {
                        self.emit_up_to(last).await?;
                        reply.send(Ok(last)).await;
                    }
                    Signal::Command(ProbeCommand::BytesSent, reply) => reply.send(Ok(self.sent.load(Relaxed))).await,
                    Signal::Command(ProbeCommand::Refuse(text), reply) => reply.send(Err(ProbeError(text))).await,
                    Signal::Command(ProbeCommand::Finish, reply) => {
                        reply.send(Ok(self.emitted)).await;
                        return Ok(self.output());
                    }
                    Signal::Stop { .. } => return Err(ProbeError(format!("stopped after {}", self.output()))),
                    Signal::Status(_) => {}
                },
                Some(event) = transfers.next() => self.emit(event).await?,
                transfer = self.cx.transfer() => transfers.push(receive(transfer.ok_or_else(shutdown_error)?).boxed()),
                transfer = self.cx.outgoing() => transfers.push(serve_fetch(transfer.ok_or_else(shutdown_error)?, self.sent.clone()).boxed()),
                () = next_tick => self.emit_up_to(self.emitted + 1).await?,
            }
        }
    }

    async fn watch(self) -> Result<String, ProbeError> {
        loop {
            match self.cx.recv().await.ok_or_else(shutdown_error)? {
                Signal::Status(status) => self.emit(ProbeEvent::Status(status)).await?,
                Signal::Stop { .. } => return Ok("told to stop".to_owned()),
                Signal::Command(_, reply) => reply.send(Ok(0)).await,
            }
        }
    }

    fn output(&self) -> String {
        let noted: Vec<String> = self.noted.iter().map(u64::to_string).collect();
        noted.join(" ")
    }
}

/// Receives a transfer to its end, and returns the event that reports the outcome.
async fn receive(mut transfer: Transfer) -> ProbeEvent {
    let mut hasher = blake3::Hasher::new();
    while let Some(chunk) = transfer.next().await {
        match chunk {
            Ok(bytes) => hasher.update(&bytes),
            Err(error) => return ProbeEvent::Broken(error.to_string()),
        };
    }
    ProbeEvent::Received { bytes: hasher.count(), blake3: *hasher.finalize().as_bytes() }
}

/// The number of bytes per send. It is deliberately not a multiple of the chunk size.
const PIECE_BYTES: u64 = 300_000;

/// Serves a download from the task in the mode that the caller's `note` requests. Returns the event that
/// reports the outcome.
async fn serve_fetch(mut transfer: OutgoingTransfer, sent: Arc<AtomicU64>) -> ProbeEvent {
    let mode = FetchMode::from_note(transfer.note());
    let Some(
        FetchMode::Complete(length)
        | FetchMode::Failing(length)
        | FetchMode::Dropped(length)
        | FetchMode::Stuck(length),
    ) = mode
    else {
        transfer.fail("unknown fetch note").await;
        return ProbeEvent::Broken("invalid fetch note".to_owned());
    };
    let mut from = 0;
    while from < length {
        let piece = PIECE_BYTES.min(length - from);
        let bytes = content(from, usize::try_from(piece).unwrap_or(0));
        if let Err(error) = transfer.send(bytes.into()).await {
            return ProbeEvent::Broken(error.to_string());
        }
        from += piece;
        sent.fetch_add(piece, Relaxed);
    }
    match mode {
        Some(FetchMode::Failing(_)) => transfer.fail("the disk is gone").await,
        Some(FetchMode::Stuck(_)) => return stuck(transfer).await,
        Some(FetchMode::Complete(_)) => {
            return match transfer.finish().await {
                Ok(receipt) => ProbeEvent::Received { bytes: receipt.bytes, blake3: receipt.blake3 },
                Err(error) => ProbeEvent::Broken(error.to_string()),
            };
        }
        Some(FetchMode::Dropped(_)) | None => drop(transfer),
    }
    ProbeEvent::Broken(TransferError::Abandoned.to_string())
}

/// Sends a byte every 20 ms until the receiver goes away.
async fn stuck(mut transfer: OutgoingTransfer) -> ProbeEvent {
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if let Err(error) = transfer.send(Bytes::from_static(b".")).await {
            return ProbeEvent::Broken(error.to_string());
        }
    }
}
