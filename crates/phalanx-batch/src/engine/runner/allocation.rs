//! The rules for a worker whose machine is lent to it, such as by Slurm.

use std::ops::Range;
use std::time::Duration;

use phalanx_jobs::items::{Cause, ItemEnd};
use tokio::time::Instant;

use super::{Runner, next};
use crate::engine::protocol::{Outlasted, failure, optional_field};
use crate::model::Spec;

/// How long before its deadline a worker may be signalled because of the time limit. Slurm sends a signal that is
/// requested for 90 seconds before the end up to a minute early.
const NOTICE_MAX: Duration = Duration::from_secs(150);

/// The terms on which a worker has its machine.
#[derive(Debug, Clone, Default)]
pub struct Allocation {
    /// How long a stop of the worker still discards a result. If all processes are signalled at once, an item can exit
    /// before the worker reacts.
    pub result_delay: Duration,
    /// When the worker started, and when it must stop.
    pub period: Option<Range<Instant>>,
}

impl Allocation {
    pub(super) fn has_time_for(&self, now: Instant, spec: &Spec) -> bool {
        self.period.as_ref().is_none_or(|period| spec.timeout <= Some(period.end - now))
    }

    /// Returns the latest start of an attempt that has had the whole allocation, if a stop at `now` is its end.
    pub(super) fn outlasted_before(&self, now: Instant) -> Option<Instant> {
        let Range { start, end } = self.period.clone()?;
        (end - now <= NOTICE_MAX.min((end - start) / 2)).then(|| start + (now - start) / 10)
    }
}

/// Returns the outcome of an attempt that has had a whole allocation. Like a loss, it uses no retry.
pub(super) fn outlasted() -> ItemEnd {
    let end = failure(Cause::WorkerLost, "the item outlasted its worker's whole allocation");
    ItemEnd { fields: optional_field(Some(Outlasted)), ..end }
}

impl<R> Runner<R> {
    /// Releases the results that are due, and refuses the batches whose timeout no longer fits. Returns when the next
    /// result is due.
    pub(super) fn apply_allocation(&mut self, now: Instant) -> Option<Instant> {
        if self.allocation.period.is_none() && self.allocation.result_delay.is_zero() {
            return None;
        }
        for lane in self.lanes.values_mut() {
            let is_too_long = lane.admission.is_ok() && !self.allocation.has_time_for(now, &lane.spec);
            if is_too_long {
                lane.admission =
                    Err("the batch's timeout exceeds the time that the worker has left".to_owned());
                lane.has_demand = false;
                lane.return_queue();
            }
            if lane.release_results(now) || is_too_long {
                lane.version = next(&mut self.version);
            }
        }
        self.lanes.values().filter_map(|lane| lane.next_release()).min()
    }
}
