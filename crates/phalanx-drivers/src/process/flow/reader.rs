//! The caller's end of attached output, which fetches the output and resumes after a lost link.

use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::{Fetch, Reason, TaskHandle, TransferError};
use tokio::time::{Instant, sleep};

use super::record::{Decoder, Malformed, Piece};
use super::{End, ReadRequest};
use crate::process::class::{Chunk, Exit, Process};

/// How long to keep retrying while the worker is unreachable, for example while it reconnects or moves to
/// another control node.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// An error from reading the output of an attached program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OutputError {
    /// The program's task has ended or is serving another reader. The task's result has more details.
    #[error("the program's task has ended or is sending its output to another reader")]
    Over,
    /// The worker refused to send the output, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The transfer failed permanently, or the worker was unreachable for 30 seconds.
    #[error("cannot receive the program's output: {0}")]
    Lost(TransferError),
    /// The number of bytes received differs from the number that the program wrote.
    #[error("the program's output is incomplete (bytes written: {written}, received: {received})")]
    Incomplete {
        /// The number of bytes that the program wrote.
        written: u64,
        /// The number of bytes received.
        received: u64,
    },
    /// The received data is not a valid output stream.
    #[error("the worker sent malformed program output")]
    Malformed,
}

/// Returns whether a retry may succeed, for example after the worker has reconnected or moved to another
/// control node.
fn is_transient(error: &TransferError) -> bool {
    match error {
        TransferError::LinkLost => true,
        TransferError::Refused(reason) => matches!(
            reason,
            Reason::LinkLost
                | Reason::NotHosted
                | Reason::OwnerUnreachable(_)
                | Reason::Fenced
                | Reason::NotConnected
                | Reason::Busy(_)
        ),
        _ => false,
    }
}

impl From<Malformed> for OutputError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

/// A reader for the output of an [attached](super::super::Run::attached) program. The output is complete, in
/// order and flow-controlled. If the reader is dropped early, the program resumes after at most a minute and
/// runs on without a reader.
pub struct Output {
    task: TaskHandle<Process>,
    fetch: Option<Fetch>,
    records: Decoder,
    /// The received bytes that have not been decoded yet.
    bytes: Bytes,
    counts: [u64; 2],
    end: Option<End>,
    notice: Option<String>,
    /// Whether this reader has already stored the worker's warning about the program's log. Every transfer
    /// repeats the warning, but the reader reports it only once.
    has_seen_notice: bool,
    /// When the link was lost, if nothing has been received since.
    lost_since: Option<Instant>,
    is_done: bool,
}

phalanx_base::opaque_debug!(Output);

impl Output {
    pub(in crate::process) fn new(task: TaskHandle<Process>) -> Self {
        Self {
            task,
            fetch: None,
            records: Decoder::default(),
            bytes: Bytes::new(),
            counts: [0; 2],
            end: None,
            notice: None,
            has_seen_notice: false,
            lost_since: None,
            is_done: false,
        }
    }

    /// Waits until the worker starts sending output, which means that the program is running. Cancellation
    /// safe.
    ///
    /// # Errors
    ///
    /// [`OutputError`] if the worker does not send the output.
    pub async fn begin(&mut self) -> Result<(), OutputError> {
        match self.piece().await? {
            // Every transfer starts with a greeting.
            Some(Piece::Greeting(_)) => Ok(()),
            _ => Err(OutputError::Malformed),
        }
    }

    /// Returns the next chunk of output, or `None` once all of it has been received. Cancellation safe.
    ///
    /// # Errors
    ///
    /// Yields an [`OutputError`] once if the output is incomplete, and `None` afterwards.
    pub async fn next(&mut self) -> Option<Result<Chunk, OutputError>> {
        while !self.is_done {
            match self.piece().await {
                Ok(Some(Piece::Output(stream, bytes))) => {
                    let offset = self.received();
                    self.counts[stream as usize] += bytes.len() as u64;
                    return Some(Ok(Chunk { offset, stream, bytes }));
                }
                Ok(Some(_)) => {}
                Ok(None) => self.is_done = true,
                Err(error) => {
                    self.is_done = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }

    /// Returns the program's exit status, available after [`Output::next`] has returned `None`.
    #[must_use]
    pub fn exit(&self) -> Option<Exit> {
        self.end.map(|end| end.exit)
    }

    /// Returns the number of bytes received from stdout and stderr together.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns, at most once, a warning for the user that the worker cannot write the program's log to disk.
    pub fn take_notice(&mut self) -> Option<String> {
        self.notice.take()
    }

    /// Returns the next decoded item, or `None` at the end.
    async fn piece(&mut self) -> Result<Option<Piece>, OutputError> {
        loop {
            if let Some(piece) = self.records.take(&mut self.bytes)? {
                match &piece {
                    Piece::Greeting(text)
                        if !text.is_empty() && !std::mem::replace(&mut self.has_seen_notice, true) =>
                    {
                        self.notice = Some(String::from_utf8_lossy(text).into_owned());
                    }
                    Piece::End(end) => self.handle_end(end)?,
                    Piece::Greeting(_) | Piece::Output(..) => {}
                }
                return Ok(Some(piece));
            }
            let Some(fetch) = &mut self.fetch else {
                self.request_more().await?;
                continue;
            };
            match fetch.next().await {
                Some(Ok(bytes)) => {
                    (self.bytes, self.lost_since) = (bytes, None);
                    continue;
                }
                // The transfer completed, so the worker knows that everything arrived.
                None if self.end.is_some() => return Ok(None),
                None => {}
                // The worker missed the confirmation or did not wait for it, but all output has arrived.
                Some(Err(error)) if self.end.is_some() && error != TransferError::Corrupt => return Ok(None),
                Some(Err(error)) => self.handle_loss(error).await?,
            }
            self.fetch = None;
        }
    }

    /// Starts a fetch from the current position.
    async fn request_more(&mut self) -> Result<(), OutputError> {
        let request = ReadRequest { from: self.records.position() };
        match self.task.fetch(request.to_note()).await {
            Ok(fetch) => {
                self.records.begin_transfer();
                self.fetch = Some(fetch);
                Ok(())
            }
            Err(error) => self.handle_loss(error).await,
        }
    }

    /// Waits for the retry delay after a transient error, or returns the final error.
    async fn handle_loss(&mut self, error: TransferError) -> Result<(), OutputError> {
        match error {
            TransferError::Abandoned
            | TransferError::Refused(Reason::TaskEnded | Reason::NoSuchTask | Reason::OtherGeneration) => {
                return Err(OutputError::Over);
            }
            TransferError::Source(why) => return Err(OutputError::Refused(why)),
            TransferError::Corrupt => return Err(OutputError::Malformed),
            TransferError::LinkLost | TransferError::Refused(_) => {}
        }
        let since = *self.lost_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= RETRY_TIMEOUT || !is_transient(&error) {
            return Err(OutputError::Lost(error));
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    fn handle_end(&mut self, end: &[u8]) -> Result<(), OutputError> {
        let end: End = postcard::from_bytes(end).map_err(|_| OutputError::Malformed)?;
        if self.counts != [end.stdout_bytes, end.stderr_bytes] {
            let written = end.stdout_bytes.saturating_add(end.stderr_bytes);
            return Err(OutputError::Incomplete { written, received: self.received() });
        }
        self.end = Some(end);
        Ok(())
    }
}
