//! A job class whose handlers record everything that they do in one file, which all processes of a test share.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{Bytes, OutgoingTransfer, TaskError, TransferError};
use tokio::time::{interval, sleep};

job_class! {
    /// A request carries a number that identifies it, and so does the note of a fetch. A task sends its input's number of
    /// events, unless it is stopped first, and returns how many it has sent.
    pub struct Meeting = "meeting", version 1 { request: u64 => (), task: u64 => u64, event: u64, error: String }
}

/// The time for one event, or one chunk of a transfer. A request takes ten.
const STEP: Duration = Duration::from_millis(20);

/// The record of a [`Meeting`]'s handlers, and those handlers. Each line has a subject, a space and what has happened.
pub struct Minutes(File);

impl Minutes {
    /// Returns the path of the file.
    #[must_use]
    pub fn path(directory: &Path) -> PathBuf {
        directory.join("minutes")
    }

    /// Opens the file in `directory` for appending.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub fn open(directory: &Path) -> std::io::Result<Self> {
        OpenOptions::new().create(true).append(true).open(Self::path(directory)).map(Self)
    }

    fn record(&self, line: String) {
        (&self.0).write_all((line + "\n").as_bytes()).expect("the minutes should be writable");
    }

    async fn serve(&self, mut transfer: OutgoingTransfer) -> Result<(), TransferError> {
        self.record(format!("call {}", String::from_utf8_lossy(transfer.note())));
        for _ in 0..10 {
            transfer.send(Bytes::from_static(&[0; 10_000])).await?;
            sleep(STEP).await;
        }
        transfer.finish().await.map(drop)
    }
}

impl JobHandler<Meeting> for Minutes {
    async fn request(&self, _: RequestContext, number: u64) -> Result<(), String> {
        self.record(format!("call {number}"));
        sleep(10 * STEP).await;
        Ok(())
    }

    async fn task(&self, cx: TaskContext<Meeting>, events: u64) -> Result<u64, String> {
        self.record(format!("task {}", cx.id()));

        let mut steps = interval(STEP);
        let mut sent = 0;
        while sent < events && !cx.is_stop_requested() {
            tokio::select! {
                _ = steps.tick() => {
                    cx.send_event(sent).await?;
                    sent += 1;
                }
                Some(transfer) = cx.outgoing() => self.serve(transfer).await.map_err(|error| error.to_string())?,
            }
        }
        Ok(sent)
    }
}

impl EventHandler<Meeting> for Minutes {
    /// The number of events.
    type State = u64;

    async fn event(&self, cx: &EventContext, count: &mut u64, event: u64) {
        sleep(STEP / 2).await;
        *count += 1;
        self.record(format!("{} {event}", cx.task));
    }

    async fn gap(&self, cx: &EventContext, _: &mut u64, missing: RangeInclusive<u64>) {
        self.record(format!("{} lacks {missing:?}", cx.task));
    }

    async fn ended(&self, cx: &EventContext, count: &mut u64, end: Result<u64, TaskError<String>>) {
        self.record(format!("{} ended with {end:?} after {count}", cx.task));
    }
}
