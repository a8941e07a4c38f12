//! The durable side of a scheduler: the tally of results, its checkpoint, and the queue of commits.
//!
//! Grants are not recorded. The checkpoint bounds them instead: only *enlisted* workers get any, and only for
//! items within a *window* above the highest recorded index. The next scheduler waits for the reports of those
//! workers, and grants the items beyond the window at once.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_jobs::items::{Cause, ItemEnd};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::interruptions::Interruptions;
use super::now::Now;
use crate::catalog::Commit;
use crate::engine::bitmap::Bitmap;
use crate::engine::protocol::{encode, size};
use crate::engine::ranges::{Ranges, single};
use crate::model::entry::{Header, Progress, Retried};
use crate::model::reruns::Reruns;
use crate::model::retention::Expired;
use crate::model::{EXAMPLES_MAX, FailureGroup, ItemResult, Totals};

/// The minimum interval between commits that nothing waits for.
const COMMIT_INTERVAL: Duration = Duration::from_millis(50);

/// The same while further items wait, so that the end of the batch is not near.
const BUSY_COMMIT_INTERVAL: Duration = Duration::from_millis(200);

/// The same while clients wait for single results, and those of running items may soon share the commit.
const AWAITED_COMMIT_INTERVAL: Duration = Duration::from_millis(5);

/// The size at which a commit takes no further result.
const COMMIT_BYTES: usize = 512 << 10;

/// The number of commits after which a checkpoint is due, if it is no larger than their results.
const CHECKPOINT_COMMITS: u32 = 32;

/// The number of commits after which a checkpoint is due, if it is at most eight times as large as their results.
const CHECKPOINT_COMMITS_MAX: u32 = 1_024;

/// The size of a batch's unrecorded results at which its scheduler grants nothing.
const BACKLOG_BYTES: usize = 4 << 20;

const FAILURE_GROUPS_MAX: usize = 16;

/// The period over which the rate of results is measured.
const RATE_PERIOD: Duration = Duration::from_secs(10);

/// The unsuccessful attempts of an item that has no result yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Retry {
    pub(super) attempts: u32,
    pub(super) losses: u32,
    /// The worker of the last attempt.
    pub(super) worker: NodeId,
}

/// The state of all items, as it follows from a sequence of results.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(super) round: u32,
    /// The items that have a final result.
    pub(super) done: Ranges,
    /// The failures in the encoding of 0.1.13. Empty except while a checkpoint is encoded or decoded.
    failed_ranges: Ranges,
    /// The failures that a retry can reopen, and the number of those that have expired.
    #[serde(skip)]
    failed: (Bitmap, u64),
    pub(super) retries: BTreeMap<u64, Retry>,
    /// The index after the highest one that has a recorded attempt.
    high: u64,
    /// The header's lists, which decide what a new round reopens.
    #[serde(skip)]
    retried: Option<Retried>,
    #[serde(skip)]
    reruns: Reruns,
}

impl Tally {
    pub(crate) fn apply(&mut self, result: &ItemResult) {
        self.reopen(result.round);
        self.high = self.high.max(result.index + 1);
        let earlier = self.retries.remove(&result.index);
        if result.is_final {
            self.done.insert(single(result.index));
            if result.end.failure.is_some() {
                self.failed.0.set(result.index, true);
            }
        } else {
            let is_loss =
                result.end.failure.as_ref().is_some_and(|failure| failure.cause == Cause::WorkerLost);
            let losses = earlier.map_or(0, |retry| retry.losses) + u32::from(is_loss);
            self.retries.insert(
                result.index,
                Retry { attempts: result.attempt, losses, worker: result.worker.clone() },
            );
        }
    }

    fn reopen(&mut self, round: u32) {
        if round > self.round {
            match Retried::since(self.retried.as_ref(), self.round) {
                Some(items) => items
                    .filter(|(index, _)| self.failed.0.set(*index, false))
                    .for_each(|(index, _)| self.done.remove(single(index))),
                None => {
                    self.retries.clear();
                    std::mem::take(&mut self.failed.0).runs().for_each(|run| self.done.remove(run));
                }
            }
            self.reruns.between(self.round, round).for_each(|items| self.done.remove(items));
            self.round = round;
        }
    }

    /// Takes the lists of reopened items from the header, before results are applied.
    pub(crate) fn follow(&mut self, header: &Header) {
        self.retried.clone_from(&header.retried);
        self.reruns.clone_from(&header.reruns);
    }

    /// Returns the tally without the results that the header has reopened.
    pub(crate) fn in_round(mut self, header: &Header) -> Self {
        self.follow(header);
        self.reopen(header.round);
        self
    }

    /// Returns the number of unsuccessful attempts of an item that has no result yet.
    pub(super) fn attempts(&self, index: u64) -> u32 {
        self.retries.get(&index).map_or(0, |retry| retry.attempts)
    }

    /// Returns how many of those attempts were lost with their worker.
    pub(super) fn losses(&self, index: u64) -> u32 {
        self.retries.get(&index).map_or(0, |retry| retry.losses)
    }

    pub(super) fn failures(&self) -> u64 {
        self.failed.0.len() + self.failed.1
    }

    pub(crate) fn into_done(self) -> Ranges {
        self.done
    }

    /// Returns the items that have a result, without the failures that a retry can reopen.
    pub(crate) fn into_settled(mut self) -> Ranges {
        for run in self.failed.0.runs() {
            self.done.remove(run);
        }
        self.done
    }

    /// Returns the lowest index without a result.
    pub(crate) fn first_open(&self) -> u64 {
        self.done.iter().next().filter(|range| range.start == 0).map_or(0, |range| range.end)
    }

    /// Makes the failures below `end` final.
    pub(crate) fn expire(&mut self, end: u64) {
        self.failed.1 += self.failed.0.remove_below(end);
    }

    /// Expires the items that cannot have a later result, given that the tally covers exactly this many pages.
    pub(crate) fn expire_pages(&mut self, header: &Header, pages: u64) -> Expired {
        let current = self.clone().in_round(header);
        let (items, results) = (current.first_open(), current.done.len());
        self.expire(items);
        Expired { pages, results, items, failed: self.failed.1, intact_from: self.high }
    }
}

/// The enlisted workers, each with whether it matches the batch's selector.
pub(super) type Roll = BTreeMap<NodeId, bool>;

/// A run of a scheduler's own worker, and the items that count a loss if it dies.
pub(super) type LocalGrants = Option<(Boot, Ranges)>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) tally: Tally,
    pub(super) workers: Roll,
    window: u64,
    /// Whether the failures are encoded as a trailing bitmap, which version 0.1.13 would ignore.
    #[serde(skip)]
    pub(crate) is_compact: bool,
    /// Encoded after the bitmap, if there are any.
    #[serde(skip)]
    local: LocalGrants,
    /// Encoded with `local`.
    #[serde(skip)]
    interruptions: Interruptions,
}

impl Checkpoint {
    pub(crate) fn encode(&mut self) -> Bytes {
        if self.local.is_none() && self.interruptions.is_empty() {
            return self.encode_tally(false);
        }
        [self.encode_tally(true), encode(&(&self.local, &self.interruptions))].concat().into()
    }

    fn encode_tally(&mut self, needs_bitmap: bool) -> Bytes {
        // Failures expire only after the upgrade.
        if self.is_compact || self.tally.failed.1 > 0 {
            return encode(&(&*self, &self.tally.failed));
        }
        self.tally.failed_ranges = self.tally.failed.0.runs().collect();
        let bytes = if needs_bitmap { encode(&(&*self, <(Bitmap, u64)>::default())) } else { encode(self) };
        self.tally.failed_ranges = Ranges::default();
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut this, mut rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        if !rest.is_empty() {
            (this.tally.failed, rest) = postcard::take_from_bytes(rest).ok()?;
        }
        if !rest.is_empty() {
            (this.local, this.interruptions) = postcard::from_bytes(rest).ok()?;
        }
        for index in std::mem::take(&mut this.tally.failed_ranges).iter().flatten() {
            this.tally.failed.0.set(index, true);
        }
        Some(this)
    }

    /// Returns the index from which no item has ever been granted.
    pub(crate) fn limit(&self) -> u64 {
        self.tally.high.saturating_add(self.window)
    }
}

/// A worker's results up to a serial number, which it may drop once everything before has been recorded.
pub(super) type Receipt = (NodeId, Generation, u64);

/// How soon a commit follows the previous one.
#[derive(Clone, Copy)]
pub(super) enum Pace {
    Immediate,
    Awaited,
    Prompt,
    Busy,
}

enum Queued {
    Result(ItemResult),
    Receipt(Receipt),
}

pub(super) struct Journal {
    /// The tally of all results, including those that are not recorded yet.
    pub(super) live: Tally,
    /// The index from which no item may be granted yet.
    pub(super) limit: u64,
    /// The index after the highest one that any scheduler may have granted.
    pub(super) granted: u64,
    /// Whether the enlisted workers have changed.
    pub(super) needs_checkpoint: bool,
    /// The local grants for the next checkpoint, and those of the last confirmed one.
    pub(super) local: LocalGrants,
    confirmed_local: LocalGrants,
    pub(super) interruptions: Interruptions,
    /// Why the last commit failed, until one succeeds.
    pub(super) error: Option<String>,
    /// The size of the queue.
    pub(super) bytes: usize,
    /// The number of cancellations in the queue, and in the commit in flight.
    cancellations: (usize, usize),
    /// The state after the commit in flight.
    stored: Checkpoint,
    pub(super) progress: Progress,
    queue: VecDeque<(Queued, usize)>,
    in_flight: Option<Vec<Receipt>>,
    /// The items whose attempts the commit in flight records.
    recording: Vec<u64>,
    /// The start of the last commit with results.
    committed_at: Option<Instant>,
    /// The number and the size of the commits since the last checkpoint.
    uncovered: (u32, usize),
    checkpoint_bytes: usize,
    /// The number of final results at recent times.
    samples: VecDeque<(Instant, u64)>,
}

impl Journal {
    pub(super) fn new(now: Instant, mut stored: Checkpoint, progress: Progress, header: &Header) -> Self {
        stored.tally = stored.tally.in_round(header);
        let (is_reopened, progress) = (progress.round < header.round, progress.reopened(header));
        Self {
            live: stored.tally.clone(),
            limit: stored.limit(),
            granted: stored.limit().min(header.items),
            // A series of short-lived schedulers must not leave ever more pages to replay.
            needs_checkpoint: is_reopened || progress.pages > 0,
            local: stored.local.clone().filter(|_| !is_reopened),
            confirmed_local: None,
            interruptions: match is_reopened {
                true => Interruptions::default(),
                false => stored.interruptions.clone().without(&stored.tally.done),
            },
            error: None,
            bytes: 0,
            cancellations: (0, 0),
            samples: [(now, stored.tally.done.len())].into(),
            stored,
            progress,
            queue: VecDeque::new(),
            in_flight: None,
            recording: Vec::new(),
            committed_at: None,
            uncovered: (0, 0),
            checkpoint_bytes: 0,
        }
    }

    pub(super) fn expire(&mut self, end: u64) {
        self.live.expire(end);
        self.stored.tally.expire(end);
    }

    /// Returns a final result for an item's next attempt, for an outcome that no worker has reported.
    pub(super) fn own_result(&self, now: Now, node: &NodeId, index: u64, end: ItemEnd) -> ItemResult {
        ItemResult {
            index,
            attempt: self.live.attempts(index) + 1,
            round: self.live.round,
            is_final: true,
            worker: node.clone(),
            started_ms: now.unix_ms,
            duration_us: 0,
            end,
        }
    }

    /// Returns whether so many results await their commit that no further item may start.
    pub(super) fn is_backlogged(&self) -> bool {
        self.bytes > BACKLOG_BYTES
    }

    pub(super) fn push(&mut self, result: ItemResult) {
        self.live.apply(&result);
        if result.is_final {
            self.interruptions.finish(result.index);
        }
        self.cancellations.0 += usize::from(result.is_cancelled());
        self.enqueue(size(&result), Queued::Result(result));
    }

    /// Returns the items whose last attempt has ended, and is not durable yet.
    pub(super) fn unrecorded(&self) -> impl Iterator<Item = u64> {
        let queued = self.queue.iter().filter_map(|(entry, _)| match entry {
            Queued::Result(result) => attempted(result),
            Queued::Receipt(_) => None,
        });
        queued.chain(self.recording.iter().copied())
    }

    pub(super) fn has_unrecorded_cancellations(&self) -> bool {
        self.cancellations != (0, 0)
    }

    pub(super) fn push_receipt(&mut self, receipt: Receipt) {
        self.enqueue(0, Queued::Receipt(receipt));
    }

    fn enqueue(&mut self, bytes: usize, entry: Queued) {
        let bytes = bytes + 32;
        self.bytes += bytes;
        self.queue.push_back((entry, bytes));
    }

    /// Returns the workers that are enlisted once the commit in flight is confirmed.
    pub(super) fn workers(&self) -> &Roll {
        &self.stored.workers
    }

    /// Returns the end of the prefix of `items` that is recorded for `boot`, whether or not the commit in flight succeeds.
    pub(super) fn recorded_end(&self, boot: &Boot, items: &Range<u64>) -> u64 {
        let end = |local: &LocalGrants| {
            let (_, recorded) = local.as_ref().filter(|(own, _)| own == boot)?;
            Some(recorded.within(items.clone()).next().filter(|it| it.start == items.start)?.end)
        };
        end(&self.confirmed_local).min(end(&self.stored.local)).unwrap_or(items.start)
    }

    fn outstanding(&self) -> u64 {
        self.granted.saturating_sub(self.stored.tally.high)
    }

    fn is_checkpoint_urgent(&self, items: u64) -> bool {
        let is_narrow = self.limit < items && self.outstanding().saturating_mul(3) / 2 >= self.stored.window;
        self.needs_checkpoint || (is_narrow && !self.stored.workers.is_empty())
    }

    /// Returns when the next commit is due.
    pub(super) fn due(&self, now: Instant, items: u64, pace: Pace) -> Option<Instant> {
        if self.in_flight.is_some() {
            None
        } else if self.is_checkpoint_urgent(items) || self.bytes >= COMMIT_BYTES || self.cancellations.0 > 0 {
            Some(now)
        } else {
            let interval = match pace {
                Pace::Immediate => Duration::ZERO,
                Pace::Awaited => AWAITED_COMMIT_INTERVAL,
                Pace::Prompt => COMMIT_INTERVAL,
                Pace::Busy => BUSY_COMMIT_INTERVAL,
            };
            (!self.queue.is_empty()).then(|| self.committed_at.map_or(now, |at| at + interval))
        }
    }

    /// Starts the next commit. Returns `None` if it has only receipts, and so can be confirmed without a
    /// write.
    pub(super) fn begin(&mut self, now: Instant, items: u64, roll: impl FnOnce() -> Roll) -> Option<Commit> {
        let (mut results, mut receipts, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < COMMIT_BYTES
            && let Some((entry, entry_bytes)) = self.queue.pop_front()
        {
            bytes += entry_bytes;
            match entry {
                Queued::Result(result) => {
                    self.stored.tally.apply(&result);
                    count(&mut self.progress.totals, &result);
                    results.push(result);
                }
                Queued::Receipt(receipt) => receipts.push(receipt),
            }
        }
        self.progress.totals.add_statistics(&results);
        let cancellations = results.iter().filter(|result| result.is_cancelled()).count();
        self.cancellations = (self.cancellations.0 - cancellations, cancellations);
        self.bytes -= bytes;
        self.in_flight = Some(receipts);
        self.recording = results.iter().filter_map(attempted).collect();
        self.uncovered = (self.uncovered.0 + 1, self.uncovered.1 + bytes);
        let is_worthwhile =
            self.uncovered.0 >= CHECKPOINT_COMMITS && self.uncovered.1 >= self.checkpoint_bytes;
        let is_due = is_worthwhile
            || (self.uncovered.0 >= CHECKPOINT_COMMITS_MAX && self.uncovered.1 >= self.checkpoint_bytes / 8)
            || self.is_checkpoint_urgent(items);
        let checkpoint = is_due.then(|| {
            self.stored.workers = roll();
            self.stored.local.clone_from(&self.local);
            self.stored.interruptions.clone_from(&self.interruptions);
            self.stored.window =
                self.outstanding().saturating_mul(2) + 4 * self.stored.workers.len() as u64 + 8;
            self.limit = self.limit.min(self.stored.limit());
            let checkpoint = self.stored.encode();
            (self.needs_checkpoint, self.uncovered, self.checkpoint_bytes) =
                (false, (0, 0), checkpoint.len());
            checkpoint
        });
        if !results.is_empty() {
            self.committed_at = Some(now);
        }
        (is_due || !results.is_empty()).then(|| Commit {
            progress: self.progress.clone(),
            results,
            checkpoint,
        })
    }

    /// Ends the commit in flight. `pages` is the new number of pages, if the commit was written.
    pub(super) fn confirm(&mut self, now: Instant, pages: Option<u64>) -> Vec<Receipt> {
        self.error = None;
        self.recording.clear();
        self.progress.pages = pages.unwrap_or(self.progress.pages);
        self.confirmed_local.clone_from(&self.stored.local);
        (self.limit, self.cancellations.1) = (self.stored.limit(), 0);
        if self.samples.back().is_none_or(|(at, _)| now - *at >= RATE_PERIOD / 16) {
            self.samples.push_back((now, self.live.done.len()));
        }
        while self.samples.len() > 16 {
            self.samples.pop_front();
        }
        self.in_flight.take().unwrap_or_default()
    }

    pub(super) fn items_per_second(&self, now: Instant) -> f64 {
        self.samples.front().map_or(0.0, |(at, done)| {
            (self.live.done.len() - done) as f64 / (now - *at).as_secs_f64().max(0.1)
        })
    }
}

/// Returns the item of a result that an attempt has produced.
fn attempted(result: &ItemResult) -> Option<u64> {
    (!result.is_cancelled()).then_some(result.index)
}

fn count(totals: &mut Totals, result: &ItemResult) {
    totals.busy_us = totals.busy_us.saturating_add(result.duration_us);
    if let Some(warning) = result.end.warning() {
        totals.count_warning(result.index, warning);
    }
    match &result.end.failure {
        None => totals.succeeded += 1,
        Some(_) if !result.is_final => totals.retried += 1,
        Some(failure) => {
            totals.failed += 1;
            let (groups, cause) = (&mut totals.failures, failure.cause);
            if let Some(group) = groups.iter_mut().find(|group| group.cause == cause) {
                group.count += 1;
                group.examples.extend((group.examples.len() < EXAMPLES_MAX).then_some(result.index));
            } else if groups.len() < FAILURE_GROUPS_MAX {
                let (examples, message) = (vec![result.index], failure.message.clone());
                groups.push(FailureGroup { cause, count: 1, examples, message });
            }
        }
    }
}
