//! Keeps a worker's resources busy while files move.
//!
//! A runner asks for an item shortly before a program is expected to end, and fetches the item's input meanwhile. A program
//! that succeeds passes its resources on while its outputs are stored. Its result is reported only after that.

use std::sync::{Arc, Weak};
use std::time::Duration;

use phalanx_jobs::items::{BatchId, Item, Remainder};
use tokio::time::Instant;

use super::lane::{Lane, PREFETCH, Stage};
use super::{Runner, next};
use crate::engine::protocol::RUNNING_MAX;
use crate::model::Spec;

/// The limit on the outputs of all attempts that have passed their resources on.
const STORING_BYTES_MAX: u64 = 64 << 20;

/// The duration of a fetch above which the link is the bottleneck, so that a further fetch would only delay the others.
const FETCH_TIME_MAX: Duration = Duration::from_millis(2_500);

/// The limit on the items with input files that wait for each running one.
const AHEAD_MAX: usize = 8;

/// Lives from the grant of an item until the item has started, or was returned.
pub(in crate::engine) type Interest = Arc<()>;

/// A queued item whose input files can be fetched.
pub(in crate::engine) struct Fetch {
    pub(in crate::engine) batch: BatchId,
    pub(in crate::engine) index: u64,
    pub(in crate::engine) item: Item,
    pub(in crate::engine) spec: Arc<Spec>,
    pub(in crate::engine) owner: Arc<str>,
    pub(in crate::engine) interest: Weak<()>,
}

/// The transfers of one batch.
#[derive(Default)]
pub(super) struct Transfers {
    /// The numbers of attempts in each later [`Stage`], and the size of the outputs of the first kind.
    storing: usize,
    held: usize,
    storing_bytes: u64,
    /// The moving average of the time that an item's input files take to arrive.
    fetch_time: Option<Duration>,
    /// When the runner next wants a further item.
    request_at: Option<Instant>,
}

impl Transfers {
    pub(super) fn exited(&self) -> usize {
        self.storing + self.held
    }

    pub(super) fn is_held(&self) -> bool {
        self.held > 0
    }

    /// Returns how long before its start an item is requested. Its grant takes no longer than its files.
    pub(super) fn lead(&self) -> Option<Duration> {
        self.fetch_time.filter(|time| *time <= FETCH_TIME_MAX).map(|time| PREFETCH + 2 * time)
    }

    pub(super) fn leave(&mut self, stage: Stage) {
        match stage {
            Stage::Program => {}
            Stage::Storing(bytes) => {
                self.storing -= 1;
                self.storing_bytes -= bytes;
            }
            Stage::Held => self.held -= 1,
        }
    }
}

impl Lane {
    /// Returns the fetches for the queued items from the position `first` on.
    pub(super) fn fetches(&mut self, batch: BatchId, first: usize) -> impl Iterator<Item = Fetch> {
        let Self { queue, spec, owner, .. } = self;
        queue.range_mut(first..).filter(|queued| queued.item.file.is_some()).map(move |queued| Fetch {
            batch,
            index: queued.index,
            item: queued.item.clone(),
            spec: spec.clone(),
            owner: owner.clone(),
            interest: Arc::downgrade(queued.interest.insert(Interest::default())),
        })
    }

    /// Estimates how many further items can start within `lead`. A program that is long overdue may never end.
    pub(super) fn starts_within(&self, now: Instant, lead: Duration) -> usize {
        let ends = self.programs().map(|run| run.ready_at + self.mean).filter(|end| *end + lead >= now);
        let ends = ends.chain(self.slots.iter().map(|_| now + self.mean));
        let starts = |end: Instant| {
            let rest = (now + lead).checked_duration_since(end.max(now))?;
            Some(1 + (rest.as_micros() / self.mean.as_micros().max(1)) as usize)
        };
        ends.filter_map(starts).sum::<usize>().min(AHEAD_MAX * self.occupied()).min(4 * self.samples)
    }
}

impl<R> Runner<R> {
    /// Notes that the input files of an item have arrived.
    pub(in crate::engine) fn handle_fetched(
        &mut self,
        now: Instant,
        batch: BatchId,
        index: u64,
        time: Duration,
    ) {
        let Some(lane) = self.lanes.get_mut(&batch) else { return };
        lane.transfers.fetch_time =
            Some(lane.transfers.fetch_time.map_or(time, |mean| (3 * mean + time) / 4));
        if let Some(run) = lane.running.values_mut().find(|run| run.index == index) {
            run.ready_at = now;
        }
    }

    /// Frees the resources of a program that has succeeded, unless too many outputs wait. Returns whether it has.
    pub(in crate::engine) fn handle_exit(
        &mut self,
        now: Instant,
        batch: BatchId,
        run: u64,
        remainder: Remainder,
    ) -> bool {
        self.charge(now);
        let bytes = self
            .lanes
            .values()
            .map(|lane| lane.transfers.storing_bytes)
            .fold(remainder.bytes, u64::saturating_add);
        let Some(lane) = self.lanes.get_mut(&batch) else { return false };
        let is_deep = lane.transfers.storing >= remainder.depth_max * lane.occupied();
        if bytes > STORING_BYTES_MAX || is_deep || lane.running.len() >= RUNNING_MAX / 2 {
            return false;
        }
        let Some(run) = lane.running.get_mut(&run).filter(|run| run.stage == Stage::Program) else {
            return false;
        };

        run.stage = Stage::Storing(remainder.bytes);
        run.exited_at = Some(now);
        run._reservation = None;
        let ready_at = run.ready_at;
        lane.transfers.storing += 1;
        lane.transfers.storing_bytes += remainder.bytes;
        lane.measure(now, ready_at);
        true
    }

    /// Frees the resources of an attempt whose outputs wait for space, whatever their size.
    pub(in crate::engine) fn handle_held(&mut self, batch: BatchId, run: u64) {
        let Some(lane) = self.lanes.get_mut(&batch) else { return };
        let Some(run) = lane.running.get_mut(&run).filter(|run| run.stage != Stage::Held) else { return };

        run._reservation = None;
        lane.transfers.leave(std::mem::replace(&mut run.stage, Stage::Held));
        lane.transfers.held += 1;
        lane.slots.clear();
        lane.return_queue();
        lane.version = next(&mut self.version);
    }

    /// Reports the batches whose programs have come close to their expected end. Returns when the next one does.
    pub(super) fn plan_requests(&mut self, now: Instant) -> Option<Instant> {
        let mut earliest = None;
        for lane in self.lanes.values_mut().filter(|lane| lane.has_demand) {
            let Some(lead) = lane.transfers.lead() else { continue };
            if lane.transfers.request_at.is_some_and(|at| at <= now) {
                lane.version = next(&mut self.version);
            }

            let times = lane.programs().map(|run| run.ready_at + lane.mean.saturating_sub(lead));
            lane.transfers.request_at = times.filter(|at| *at > now).min();
            earliest = earliest.into_iter().chain(lane.transfers.request_at).min();
        }
        earliest
    }
}
