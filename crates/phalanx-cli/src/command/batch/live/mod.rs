//! Prints the output of running items.
//!
//! A worker keeps all output of an attempt, so the reader polls by offset, and prints the rest from the recorded result.

mod printed_attempts;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use phalanx::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_batch::internal::{ItemResult, LiveAttempt, RunningItem};
use phalanx_jobs::items::{BatchId, LIVE_BYTES_MAX, STOP_GRACE};
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::printer::{Printer, Stream};
use super::progress::{Progress, idle_interval};
use crate::exit::Failure;
use printed_attempts::{PrintedAttempt, PrintedAttempts};

/// The time between two polls that have read everything.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long the last output of a cancelled attempt may take to be recorded.
const STOP_WAIT: Duration = STOP_GRACE.saturating_add(Duration::from_secs(3));

/// How long the running items may be unknown without a note, as they are at the start and during a takeover.
const SCHEDULER_WAIT: Duration = Duration::from_secs(5);

const CONCURRENCY: usize = 16;

/// An attempt whose output is being printed.
struct Followed {
    live: LiveAttempt,
    tag: Option<String>,
    /// The bytes of each stream that were printed, and those that were fetched. An unfinished line is fetched again.
    printed: [u64; 2],
    fetched: [u64; 2],
    /// The end of the wait for the last output, once the attempt is cancelled.
    deadline: Option<Instant>,
}

/// The index of an item, the number of its attempt, and the worker.
type Key = (u64, u32, NodeId);

fn key_of(result: &ItemResult) -> Key {
    (result.index, result.attempt, result.worker.clone())
}

pub(super) struct LiveReader<'a> {
    connection: &'a Connection,
    id: BatchId,
    progress: &'a Progress,
    /// Whether unfinished lines are printed too, because no other item's output can come between.
    pub(super) is_unbuffered: bool,
    followed: SortedMap<Key, Followed>,
    attempts: PrintedAttempts,
    /// The notes about delayed output that were printed.
    reported: BTreeSet<String>,
    /// The time until which the running items were known.
    known_at: Instant,
    next_poll: Instant,
    /// The last time at which an item was running.
    active_at: Instant,
}

impl<'a> LiveReader<'a> {
    pub(super) fn new(connection: &'a Connection, id: BatchId, progress: &'a Progress) -> Self {
        let (followed, reported, next_poll) = (SortedMap::new(), BTreeSet::new(), Instant::now());
        Self {
            connection,
            id,
            progress,
            is_unbuffered: false,
            followed,
            attempts: PrintedAttempts::default(),
            reported,
            known_at: next_poll,
            active_at: next_poll,
            next_poll,
        }
    }

    /// Returns the time until the next poll is due.
    pub(super) fn wait(&self) -> Duration {
        self.next_poll - Instant::now()
    }

    pub(super) fn note_delay(&mut self, reason: String) {
        if !self.reported.contains(&reason) {
            self.progress
                .suspend(|| errln!("phalanx: output may appear only once its item has ended: {reason}"));
            self.reported.insert(reason);
        }
    }

    /// Prints what a running item has written so far.
    pub(super) async fn print_once(&mut self, index: u64, printer: &mut Printer) -> Result<(), Failure> {
        self.known_at = self.known_at.checked_sub(SCHEDULER_WAIT).unwrap_or(self.known_at);
        self.poll(index..index + 1, printer).await?;
        let size = self.followed.values().filter_map(|it| it.live.sizes).flatten().max().unwrap_or(0);
        for _ in 0..size / LIVE_BYTES_MAX as u64 {
            self.poll(index..index + 1, printer).await?;
        }
        self.finish(false, printer).await
    }

    pub(super) fn has_printed(&self, result: &ItemResult) -> bool {
        self.followed.get(&key_of(result)).is_some_and(|it| it.printed != [0; 2])
    }

    /// Ends the attempt of a result. Returns the offsets from which the result's streams have yet to be printed.
    pub(super) fn take(&mut self, result: &ItemResult) -> [u64; 2] {
        self.active_at = Instant::now();
        if let Some(followed) =
            self.followed.get_mut(&key_of(result)).filter(|_| result.is_cancelled() && result.is_final)
        {
            followed.deadline.get_or_insert(Instant::now() + STOP_WAIT);
            self.attempts.end_item(result.index, &result.worker, Some(followed.live));
            return [u64::MAX; 2];
        }
        // The number of an attempt is used again after a retry, and after a stop of its worker.
        let was_cancelled = |it: &Followed| it.deadline.is_some() || it.printed == [u64::MAX; 2];
        let is_same = |it: &Followed| {
            it.live.age_us <= result.duration_us && (result.is_cancelled() || !was_cancelled(it))
        };
        let followed = self.followed.remove(&key_of(result)).filter(is_same);

        let live = followed.as_ref().map(|it| it.live);
        if result.is_final {
            self.attempts.end_item(result.index, &result.worker, live);
        } else if let Some(live) = live {
            self.attempts.discard(result.index, &result.worker, &live);
        }

        if result.is_final && result.attempt > 1 {
            self.followed.retain(|key, it| key.0 != result.index || it.deadline.is_some());
        }
        followed.map_or([0; 2], |it| it.printed)
    }

    /// Prints the new output of the running items among `indexes`. The reader of the results reports an outage.
    pub(super) async fn poll(&mut self, indexes: Range<u64>, printer: &mut Printer) -> Result<(), Failure> {
        self.next_poll = Instant::now() + INTERVAL;
        self.print_stopped(printer).await?;
        let running = self.connection.batches.running_items(self.id, indexes).await.unwrap_or_default();
        if running.items.is_empty() && self.followed.is_empty() {
            self.next_poll = Instant::now() + idle_interval(INTERVAL, self.active_at);
        } else {
            self.active_at = Instant::now();
        }

        if running.is_known {
            self.known_at = self.next_poll;
        } else if Instant::now() >= self.known_at + SCHEDULER_WAIT {
            self.note_delay(
                "the batch's scheduler does not respond, waits for workers, or is too old".to_owned(),
            );
        }
        // The workers keep answering while the batch has no scheduler.
        let mut due: SortedSet<Key> = self.followed.keys().filter(|_| !running.is_known).cloned().collect();
        for RunningItem { index, worker, live, .. } in running.items {
            if live.is_none() {
                self.note_delay(format!("worker {worker} does not respond, or is too old"));
            }
            let Some((live, sizes)) = live.and_then(|live| Some((live, live.sizes?))) else { continue };
            let key = (index, live.attempt, worker);
            if let Some(earlier) = self.followed.get(&key).filter(|it| it.live.run != live.run) {
                self.attempts.discard(index, &key.2, &earlier.live);
            }

            let known = self.followed.remove(&key).filter(|it| it.live.run == live.run);
            let known = known.unwrap_or(Followed {
                live,
                tag: None,
                printed: [0; 2],
                fetched: [0; 2],
                deadline: None,
            });
            due.extend((sizes[0] > known.fetched[0] || sizes[1] > known.fetched[1]).then(|| key.clone()));
            self.followed.insert(key, Followed { live, ..known });
        }
        self.note_discarded(printer).await?;

        let (connection, id) = (self.connection, self.id);
        let requests = due.into_iter().map(|key| {
            let Followed { live, printed, .. } = self.followed[&key];
            let request = connection.batches.live_output(id, key.2.clone(), live.run, printed);
            async move { (key, request.await) }
        });
        let requests: Vec<_> = requests.collect();
        self.load_tags(printer).await;
        let mut responses = stream::iter(requests).buffer_unordered(CONCURRENCY);
        let _turn = self.progress.output.lock().await;
        while let Some((key, response)) = responses.next().await {
            if let Ok(Some([output, log])) = response {
                self.print(&key, Stream::Out, &output, printer)?;
                self.print(&key, Stream::Err, &log, printer)?;
            }
        }
        Ok(())
    }

    /// Reports the attempts that were printed and have since been discarded, because printed lines cannot be retracted.
    async fn note_discarded(&mut self, printer: &mut Printer) -> Result<(), Failure> {
        let discarded = self.attempts.take_discarded();
        if discarded.is_empty() {
            return Ok(());
        }

        let status = self.connection.status(self.id, Duration::ZERO).await.ok();
        let step = status.and_then(|status| status.spec.step);
        let step = step.map(|step| format!(" of step {}", step.name)).unwrap_or_default();

        let _turn = self.progress.output.lock().await;
        printer.end(Stream::Err, self.progress)?;
        for PrintedAttempt { index, worker, live } in discarded {
            let note = format!(
                "attempt {} of item {}{step} on {worker} was discarded, so the lines that it printed above are not \
                 part of the item's result",
                live.attempt,
                index + 1
            );
            printer.note(&note, self.progress)?;
        }
        printer.flush(self.progress)
    }

    async fn load_tags(&mut self, printer: &Printer) {
        let untagged: Vec<_> =
            self.followed.iter_mut().filter(|(_, it)| printer.tags && it.tag.is_none()).collect();
        let indexes: Vec<u64> = untagged.iter().map(|(key, _)| key.0).collect();
        let inputs = self.connection.batches.items(self.id, &indexes).await.unwrap_or_default();
        untagged
            .into_iter()
            .zip(inputs)
            .for_each(|((key, it), item)| it.tag = Some(Printer::tag(key.0, &item)));
    }

    fn print(
        &mut self,
        key: &Key,
        stream: Stream,
        piece: &[u8],
        printer: &mut Printer,
    ) -> Result<(), Failure> {
        let Some(it) = self.followed.get_mut(key).filter(|it| it.tag.is_some() == printer.tags) else {
            return Ok(());
        };
        let lines = piece.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let (at, end) = (stream as usize, if self.is_unbuffered { piece.len() } else { lines });
        it.fetched[at] = it.printed[at] + piece.len() as u64;
        it.printed[at] += end as u64;

        // A lost worker may still return with the result, so the earlier attempt is not known to be discarded yet.
        let (index, attempt, worker) = key;
        if end > 0 && self.attempts.insert(*index, worker, it.live) {
            let note = format!("item {} runs again: attempt {attempt} on {worker} starts here", index + 1);
            printer.end(Stream::Err, self.progress)?;
            printer.note(&note, self.progress)?;
        }

        match (piece.len(), end) {
            // A line that exceeds one read waits for the result, so that no other line can split it.
            (LIVE_BYTES_MAX, 0) => it.fetched[at] = u64::MAX,
            (LIVE_BYTES_MAX, _) => self.next_poll = Instant::now(),
            _ => {}
        }
        printer.write(stream, &piece[..end], it.tag.as_deref().unwrap_or_default(), self.progress)?;
        printer.flush(self.progress)
    }

    /// Prints the last output of the cancelled attempts that have been recorded.
    async fn print_stopped(&mut self, printer: &mut Printer) -> Result<(), Failure> {
        let batches = &self.connection.batches;
        let chunks = self.connection.chunks(self.id);
        let mut cancelled =
            self.followed.iter().filter(|(_, it)| it.deadline.is_some()).map(|(key, _)| key.0);
        let Some(first) = cancelled.next() else { return Ok(()) };
        let indexes = first..cancelled.next_back().unwrap_or(first) + 1;
        for attempt in batches.stopped_attempts(self.id, indexes).await.unwrap_or_default() {
            let Some(it) = self.followed.get_mut(&key_of(&attempt)) else { continue };
            let (_turn, start) =
                (self.progress.output.lock().await, std::mem::replace(&mut it.printed, [u64::MAX; 2]));
            if it.deadline.take().is_some() {
                self.attempts.end_item(attempt.index, &attempt.worker, Some(it.live));
            }

            let tag = it.tag.as_deref().unwrap_or_default();
            if let Err(error) = printer.print(&attempt, (start, tag), &chunks, self.progress).await? {
                printer.note(
                    &format!("the output of item {} is incomplete: {error}", attempt.index + 1),
                    self.progress,
                )?;
            }
            printer.flush(self.progress)?;
        }
        self.followed.retain(|_, it| it.deadline.is_none_or(|deadline| Instant::now() < deadline));
        Ok(())
    }

    /// Waits for the last output of cancelled attempts. If `is_cut_short`, the batch's end has stopped all attempts.
    pub(super) async fn finish(&mut self, is_cut_short: bool, printer: &mut Printer) -> Result<(), Failure> {
        // An attempt that ends just before its stop is never recorded, so only those with output are awaited.
        for it in self.followed.values_mut().filter(|it| is_cut_short && it.fetched != [0; 2]) {
            it.deadline.get_or_insert(Instant::now() + STOP_WAIT);
        }
        while self.followed.values().any(|it| it.deadline.is_some()) {
            sleep(INTERVAL).await;
            self.print_stopped(printer).await?;
        }
        printer.end(Stream::Out, self.progress).and(printer.end(Stream::Err, self.progress))?;
        self.note_discarded(printer).await?;
        printer.flush(self.progress)
    }
}
