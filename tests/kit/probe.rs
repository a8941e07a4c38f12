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
pub enum Ask {
    /// Responds with the given text.
    Echo(u64, String),
    /// Fails with the given text.
    Fail(String),
    /// Panics with the given text.
    Panic(String),
    /// Never responds.
    Hang(u64),
    /// Blocks the thread for the given milliseconds (the second number), then responds.
    Block(u64, u64),
}

/// The response to a [`ProbeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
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
    /// Drops the first transfer after its first chunk, then behaves like `Listen`.
    Reject,
    /// Fails with the given text.
    Fail(String),
    /// Panics with the given text.
    Panic(String),
}

/// How a [`Work::Listen`] task serves a fetch. Each variant first sends the given number of bytes of
/// [`content`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// Completes the transfer after sending the bytes.
    Whole(u64),
    /// Fails the transfer after sending the bytes.
    Failing(u64),
    /// Drops the transfer after sending the bytes.
    Dropped(u64),
    /// Keeps sending a byte every 20 ms, and never completes the transfer.
    Stuck(u64),
}

impl Wanted {
    /// Encodes this mode as the note of a fetch.
    #[must_use]
    pub fn note(&self) -> Bytes {
        let (tag, length) = match self {
            Self::Whole(length) => (0, length),
            Self::Failing(length) => (1, length),
            Self::Dropped(length) => (2, length),
            Self::Stuck(length) => (3, length),
        };
        [&[tag][..], &length.to_le_bytes()].concat().into()
    }

    fn of(note: &[u8]) -> Option<Self> {
        let (tag, length) = note.split_first()?;
        let length = u64::from_le_bytes(length.try_into().ok()?);
        Some(match tag {
            0 => Self::Whole(length),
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
pub enum Knob {
    /// Records a number, and replies with the count of recorded numbers.
    Note(u64),
    /// Emits the next numbers, up to the given one.
    Say(u64),
    /// Replies with the number of bytes that the task has sent in fetches so far.
    Given,
    /// Fails the command with the given text.
    Refuse(String),
    /// Ends the task successfully, with the recorded numbers as its output.
    Finish,
}

/// An event that a [`Probe`] task emits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// The next number of a sequence that starts at 1.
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
    Is(NodeStatus),
}

/// The error type of [`Probe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Oops(
    /// The error message.
    pub String,
);

impl JobClass for Probe {
    const NAME: &'static str = "probe";
    const VERSION: u32 = 1;
    type Request = Ask;
    type Reply = Answer;
    type Task = Work;
    type Output = String;
    type Command = Knob;
    type CommandReply = u64;
    type Event = Said;
    type Error = Oops;
}

/// The worker's handler for [`Probe`].
#[derive(Debug, Clone, Default)]
pub struct Prober {
    ledger: Ledger,
}

impl Prober {
    /// Creates a handler that records its work in `ledger`.
    #[must_use]
    pub fn new(ledger: &Ledger) -> Self {
        Self { ledger: ledger.clone() }
    }
}

impl JobHandler<Probe> for Prober {
    async fn request(&self, cx: RequestContext, ask: Ask) -> Result<Answer, Oops> {
        let answer = |text: String| Ok(Answer { worker: cx.worker().clone(), text });
        match ask {
            Ask::Echo(number, text) => {
                self.ledger.begin(number).finish();
                answer(text)
            }
            Ask::Fail(text) => Err(Oops(text)),
            Ask::Panic(text) => panic!("{text}"),
            Ask::Hang(number) => {
                let _unfinished = self.ledger.begin(number);
                pending().await
            }
            Ask::Block(number, milliseconds) => {
                let unfinished = self.ledger.begin(number);
                std::thread::sleep(Duration::from_millis(milliseconds));
                unfinished.finish();
                answer(String::new())
            }
        }
    }

    async fn task(&self, cx: TaskContext<Probe>, work: Work) -> Result<String, Oops> {
        let mut task = Running { cx: &cx, said: 0, noted: Vec::new(), given: Arc::default() };
        match work {
            Work::Count(last) => {
                task.say(last).await?;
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
                let mut transfer = cx.transfer().await.ok_or_else(stops)?;
                transfer.next().await;
                drop(transfer);
                task.run(None).await
            }
            Work::Fail(text) => Err(Oops(text)),
            Work::Panic(text) => panic!("{text}"),
        }
    }
}

fn stops() -> Oops {
    Oops("the worker stops".to_owned())
}

struct Running<'a> {
    cx: &'a TaskContext<Probe>,
    said: u64,
    noted: Vec<u64>,
    given: Arc<AtomicU64>,
}

impl Running<'_> {
    /// Emits the next numbers, up to `last`.
    async fn say(&mut self, last: u64) -> Result<(), Oops> {
        while self.said < last {
            self.said += 1;
            self.emit(Said::Number(self.said)).await?;
        }
        Ok(())
    }

    async fn emit(&self, said: Said) -> Result<(), Oops> {
        self.cx.emit(said).await.map_err(|error| Oops(error.to_string()))
    }

    async fn run(mut self, tick: Option<Duration>) -> Result<String, Oops> {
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
                signal = self.cx.recv() => match signal.ok_or_else(stops)? {
                    Signal::Command(Knob::Note(number), reply) => {
                        self.noted.push(number);
                        reply.send(Ok(self.noted.len() as u64)).await;
                    }
                    Signal::Command(Knob::Say(last), reply) => {
                        self.say(last).await?;
                        reply.send(Ok(last)).await;
                    }
                    Signal::Command(Knob::Given, reply) => reply.send(Ok(self.given.load(Relaxed))).await,
                    Signal::Command(Knob::Refuse(text), reply) => reply.send(Err(Oops(text))).await,
                    Signal::Command(Knob::Finish, reply) => {
                        reply.send(Ok(self.said)).await;
                        return Ok(self.output());
                    }
                    Signal::Stop { .. } => return Err(Oops(format!("stopped after {}", self.output()))),
                    Signal::Status(_) => {}
                },
                Some(said) = transfers.next() => self.emit(said).await?,
                transfer = self.cx.transfer() => transfers.push(take(transfer.ok_or_else(stops)?).boxed()),
                transfer = self.cx.outgoing() => transfers.push(give(transfer.ok_or_else(stops)?, self.given.clone()).boxed()),
                () = next_tick => self.say(self.said + 1).await?,
            }
        }
    }

    async fn watch(self) -> Result<String, Oops> {
        loop {
            match self.cx.recv().await.ok_or_else(stops)? {
                Signal::Status(status) => self.emit(Said::Is(status)).await?,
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
async fn take(mut transfer: Transfer) -> Said {
    let mut hasher = blake3::Hasher::new();
    while let Some(chunk) = transfer.next().await {
        match chunk {
            Ok(bytes) => hasher.update(&bytes),
            Err(error) => return Said::Broken(error.to_string()),
        };
    }
    Said::Received { bytes: hasher.count(), blake3: *hasher.finalize().as_bytes() }
}

/// The number of bytes per send. It is deliberately not a multiple of the chunk size.
const PIECE_BYTES: u64 = 300_000;

/// Serves a fetch as its note specifies, and returns the event that reports the outcome.
async fn give(mut transfer: OutgoingTransfer, given: Arc<AtomicU64>) -> Said {
    let wanted = Wanted::of(transfer.note());
    let Some(
        Wanted::Whole(length) | Wanted::Failing(length) | Wanted::Dropped(length) | Wanted::Stuck(length),
    ) = wanted
    else {
        transfer.fail("unknown fetch note").await;
        return Said::Broken("invalid fetch note".to_owned());
    };
    let mut from = 0;
    while from < length {
        let piece = PIECE_BYTES.min(length - from);
        let bytes = content(from, usize::try_from(piece).unwrap_or(0));
        if let Err(error) = transfer.send(bytes.into()).await {
            return Said::Broken(error.to_string());
        }
        from += piece;
        given.fetch_add(piece, Relaxed);
    }
    match wanted {
        Some(Wanted::Failing(_)) => transfer.fail("the disk is gone").await,
        Some(Wanted::Stuck(_)) => return stuck(transfer).await,
        Some(Wanted::Whole(_)) => {
            return match transfer.finish().await {
                Ok(receipt) => Said::Received { bytes: receipt.bytes, blake3: receipt.blake3 },
                Err(error) => Said::Broken(error.to_string()),
            };
        }
        Some(Wanted::Dropped(_)) | None => drop(transfer),
    }
    Said::Broken(TransferError::Abandoned.to_string())
}

/// Sends a byte every 20 ms until the receiver goes away.
async fn stuck(mut transfer: OutgoingTransfer) -> Said {
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        if let Err(error) = transfer.send(Bytes::from_static(b".")).await {
            return Said::Broken(error.to_string());
        }
    }
}
