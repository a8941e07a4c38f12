//! The metrics of schedules. They come from the stored records, so they move with a schedule to its next node.

use std::future::ready;

use futures_util::future::BoxFuture;
use phalanx_base::sorted::SortedMap;
use phalanx_node::internal::{Definition, Families, Service, SharedLimit, metric_definitions};

use super::requests::SCHEDULES_MAX;
use super::{Loaded, ScheduleService};
use crate::model::schedule::{ScheduleProblemKind, ScheduleState};
use crate::model::timetable::seconds;

metric_definitions! {
    SCHEDULES "phalanx_schedules" Gauge Control ["state"]
        "Schedules that are assigned to this control node: `active`, `paused` or `revoked`."
    PROBLEM "phalanx_schedule_problem" Gauge Control ["name" "kind"]
        "1 while a schedule of this control node has a problem: `failed`, `missed`, `revoked` or `stalled`."
    RUNS "phalanx_schedule_runs_total" Counter Control ["name" "outcome"]
        "A schedule's `succeeded` and `failed` runs, and `skipped` and `missed` ticks. They move with it between nodes."
    TIME "phalanx_schedule_time_seconds" Gauge Control []
        "The Unix time by which this control node fires schedules, or 0 if the cluster has none."
}

impl Service for ScheduleService {
    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        let states = [ScheduleState::Active, ScheduleState::Paused, ScheduleState::Revoked];
        let (mut counts, now) =
            (SortedMap::from(states.map(|state| (state.as_str(), 0))), seconds(self.now_ms()));
        for (name, loaded) in self.0.loaded.borrow().iter().filter(|(name, _)| self.0.owned.is_assigned(name))
        {
            let Ok(Loaded { record, timetable, .. }) = loaded else {
                families.count(PROBLEM, &[name, ScheduleProblemKind::Stalled.as_str()], 1);
                continue;
            };
            *counts.entry(record.state().as_str()).or_default() += 1;
            for problem in record.problems(timetable.as_ref(), now, true) {
                families.count(PROBLEM, &[name, problem.kind.as_str()], 1);
            }
            let totals = record.totals;
            let totals = [totals.succeeded, totals.failed, totals.skipped, totals.missed];
            for (outcome, count) in ["succeeded", "failed", "skipped", "missed"].into_iter().zip(totals) {
                families.count(RUNS, &[name, outcome], count);
            }
        }
        counts.into_iter().for_each(|(state, count)| families.count(SCHEDULES, &[state], count));
        families.count(TIME, &[], if self.0.loaded.borrow().is_empty() { 0 } else { now.unsigned_abs() });

        let loaded = self.0.loaded.borrow();
        let owners = loaded.values().flatten().map(|loaded| (self.user(&loaded.record), 1));
        families.shared_limit("schedules", SharedLimit(SCHEDULES_MAX), loaded.len() as u64, owners);
        Box::pin(ready(()))
    }
}
