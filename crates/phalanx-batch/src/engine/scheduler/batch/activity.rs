//! Explains what a batch is doing, and why its items wait.

use std::ops::Range;

use phalanx_base::NodeId;
use phalanx_base::fields::Fields;
use phalanx_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Batch;
use super::grants::RETRIES_MAX;
use crate::engine::ranges::{Ranges, single};
use crate::engine::scheduler::workers::{Worker, WorkerState};
use crate::engine::supply::no_worker;
use crate::model::entry::Phase;
use crate::model::options::{AtQuota, AwaitedWorkers, Held};
use crate::model::{Activity, WaitReason};

/// The maximum number of workers that one wait reason names, and the maximum number of wait reasons about workers.
const NAMES_MAX: usize = 5;

/// The maximum number of workers in [`AwaitedWorkers`].
const AWAITED_MAX: usize = 64;

fn stalled(text: String) -> WaitReason {
    WaitReason { text, is_stalled: true }
}

fn normal(text: String) -> WaitReason {
    WaitReason { text, is_stalled: false }
}

/// The workers on which the items in a requested range are queued or running.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::engine) struct Placement {
    pub(in crate::engine) workers: Vec<WorkerPlacement>,
    /// Whether every worker that may have a grant has reported.
    pub(in crate::engine) is_known: bool,
}

#[derive(Serialize, Deserialize)]
pub(in crate::engine) struct WorkerPlacement {
    pub(in crate::engine) worker: NodeId,
    pub(in crate::engine) is_unreachable: bool,
    /// The items that were running when the worker last reported.
    pub(in crate::engine) running: Ranges,
    /// The items that may be running by now: all that are granted to the worker, or that it reported as queued or
    /// running.
    pub(in crate::engine) active: Ranges,
}

impl Worker {
    fn has_undecided_trial(&self, now: Instant) -> bool {
        !self.held.is_empty() && self.faults.is_trial_undecided(now)
    }
}

impl Batch {
    /// Returns the items that count as running. These are the items without a result that a worker has reported as
    /// running, and the items whose result is not durable yet.
    pub(in crate::engine::scheduler) fn running(&self) -> Ranges {
        let running: Ranges = self.workers.all().flat_map(|worker| worker.reported.running.iter()).collect();
        let mut running = running.difference(&self.journal.live.done);
        running.extend(self.journal.unrecorded().map(single));
        running
    }

    pub(in crate::engine::scheduler) fn placement(&self, indexes: &Range<u64>) -> Placement {
        let open = |items: &Ranges| {
            items.within(indexes.clone()).collect::<Ranges>().difference(&self.journal.live.done)
        };
        let workers = self.workers.iter().map(|(name, worker)| WorkerPlacement {
            worker: name.clone(),
            is_unreachable: worker.is_unreachable,
            running: open(&worker.reported.running),
            active: open(&worker.held.iter().chain(worker.reported.active.iter()).collect()),
        });
        Placement {
            workers: workers.filter(|it| !it.active.is_empty()).collect(),
            is_known: !self.workers.any_in(WorkerState::Awaited),
        }
    }

    pub(in crate::engine::scheduler) fn activity(
        &self,
        now: Instant,
        scheduler: NodeId,
        may_replace: bool,
    ) -> Activity {
        // If the trial items of a faulty worker counted as running, a lasting fault would show only between them.
        let busy = self
            .workers
            .iter()
            .filter(|(_, worker)| worker.reported.running.len() > u64::from(worker.has_undecided_trial(now)));
        let unplaced = self
            .pool
            .fresh()
            .within(self.floor()..u64::MAX)
            .map(|range| range.end - range.start)
            .sum::<u64>()
            + self.due_retries(now).count() as u64;
        let unplaced = unplaced.min(self.grant_limit());

        let mut waiting = self.batch_reasons(now, unplaced);
        waiting.extend(self.worker_reasons(now, may_replace).into_iter().map(stalled));

        let mut fields = Fields::default();
        if let Some(share) = &self.quota
            && share.spare(self.pool.held_count()) == 0
            && self.wants_quota(now)
        {
            waiting.insert(0, share.wait_reason(&self.header.owner, self.consumption().need));
            // Setting these two fields cannot fail, because they carry no data.
            _ = fields.set(&AtQuota);
            if share.allowance.excess.is_some() {
                _ = fields.set(&Held);
            }
        }
        if let Some(left) = self.run_times.estimate(now, &self.workers, &self.pool) {
            // Setting the field cannot fail, because it holds only one number.
            _ = fields.set(&left);
        }

        let awaited = self
            .workers
            .iter()
            .filter(|(_, worker)| worker.is_awaited() || (worker.is_unreachable && !worker.held.is_empty()));
        let awaited = Vec::from_iter(awaited.take(AWAITED_MAX).map(|(name, _)| name.clone()));
        if !awaited.is_empty() {
            _ = fields.set(&AwaitedWorkers(awaited));
        }

        Activity {
            scheduler,
            running: busy
                .map(|(name, worker)| (name.clone(), worker.reported.running.len() as u32))
                .collect(),
            waiting,
            items_per_second: self.journal.items_per_second(now),
            unplaced,
            fields,
        }
    }

    /// Returns whether the usable workers have all reported, and have no resources for further items.
    fn are_workers_full(&self) -> bool {
        let usable = || self.workers.all().filter(|worker| worker.is_usable());
        usable().any(|worker| worker.reported.has_seen_demand)
            && usable().all(|worker| worker.reported.generation.is_some() && worker.wanted == 0)
    }

    /// Explains why no usable worker asks for an item.
    fn shortage(&self, now: Instant) -> String {
        let mut usable = self.workers.all().filter(|worker| worker.is_usable());
        if usable.all(|worker| worker.reported.condition.is_some_and(|it| it.is_full_of_tasks)) {
            "Jobs and tasks hold the workers' resources".to_owned()
        } else if self.reservations.allowed().next().is_some() {
            let workers: Vec<_> = self.reservations.allowed().take(NAMES_MAX).map(NodeId::as_str).collect();
            format!(
                "Workers keep resources free for this batch until enough items end ({})",
                workers.join(", ")
            )
        } else if self.next_fresh().is_none()
            && self.due_retries(now).next().is_some()
            && self.workers.any_in(WorkerState::Idle)
        {
            "Retries wait for busy workers, because items have failed or not yet succeeded on the idle ones"
                .to_owned()
        } else {
            "The workers' resources are in use, or they run their maximum of items".to_owned()
        }
    }

    fn batch_reasons(&self, now: Instant, unplaced: u64) -> Vec<WaitReason> {
        let spec = &self.header.spec;
        let mut reasons = Vec::new();
        let errors = [
            ("Results cannot be recorded", &self.journal.error),
            ("Items cannot be read", &self.pages.error),
        ];
        for (problem, error) in errors {
            reasons.extend(error.iter().map(|error| stalled(format!("{problem}: {error}."))));
        }
        reasons.extend(self.secrets.as_ref().err().map(|why| stalled(format!("No item can start; {why}."))));

        if self.header.phase == Phase::Paused {
            reasons.push(normal("The batch is paused.".to_owned()));
        } else if let Some(max) =
            spec.max_running.filter(|max| self.pool.held_count() >= u64::from(*max) && self.pool.len() > 0)
        {
            reasons.push(normal(format!(
                "The batch has reached its limit of {max} running items (max-running)."
            )));
        } else if let Some(max) = self.congestion_limit
            && self.pool.len() > 0
        {
            reasons.push(normal(format!(
                "The number of running items is limited to {max}, because incomplete outputs have filled the disks; add disk space."
            )));
        }

        let (delayed, backing_off) = self.pool.not_due(now);
        if delayed > 0 {
            reasons.push(normal(format!("Delayed items are not due yet ({delayed} in total).")));
        }
        if self.journal.live.retries.len() >= RETRIES_MAX && !self.pool.fresh().is_empty() {
            reasons.push(stalled(format!(
                "No new item starts, because {RETRIES_MAX} items await a retry; cancel some, or shorten the retry delay."
            )));
        }
        if backing_off > 0 {
            reasons.push(normal(format!(
                "Failed items wait for the end of their retry backoff ({backing_off} in total)."
            )));
        }
        let is_waiting =
            |index: &u64| !self.workers.all().any(|worker| worker.reported.running.contains(*index));
        if let Some(index) = self.retries.raised().find(is_waiting) {
            reasons.push(normal(format!(
                "Some items, such as item {}, wait to run again with more memory.",
                index + 1
            )));
        }

        let is_connected = |worker: &Worker| worker.is_eligible() && !worker.is_unreachable;
        if unplaced > 0 && self.are_workers_full() {
            reasons.push(normal(format!("{}; each item needs {}.", self.shortage(now), spec.needs)));
        } else if unplaced > 0 && self.workers.has_list && !self.workers.all().any(is_connected) {
            reasons.push(no_worker(spec));
        }
        reasons
    }

    fn worker_reasons(&self, now: Instant, may_replace: bool) -> Vec<String> {
        let mut groups: SortedMap<String, Vec<&str>> = SortedMap::new();
        for (name, worker) in self.workers.iter() {
            let reason = if worker.is_unreachable && (!worker.held.is_empty() || worker.is_awaited()) {
                match may_replace {
                    true => format!(
                        "Items of unreachable workers run again after {:?}",
                        self.header.spec.lost_after
                    ),
                    false => {
                        "Items of unreachable workers wait, because many nodes are unreachable".to_owned()
                    }
                }
            } else if let Some(streak) = self.workers.suspicion(now, worker)
                && worker.faults.backoff.is_none()
            {
                format!(
                    "Suspect workers get one item at a time, because items keep failing there with {}",
                    streak.cause
                )
            } else if worker.is_unreachable || (self.pool.len() == 0 && !worker.has_undecided_trial(now)) {
                continue;
            } else if let Some(refusal) = &worker.reported.refusal {
                format!("Workers refuse the items: {refusal}")
            } else if let Some(unfitness) = &worker.unfitness {
                format!("Workers cannot run the items: {}", unfitness.reason)
            } else if let Some((_, error)) = &worker.faults.backoff {
                format!("Workers get few items after repeated errors: {error}")
            } else {
                continue;
            };
            groups.entry(reason).or_default().push(name.as_str());
        }

        let sentence = |(reason, workers): (String, Vec<&str>)| match workers.split_at_checked(NAMES_MAX) {
            Some((named, rest @ [_, ..])) => {
                format!("{reason} ({} and {} more).", named.join(", "), rest.len())
            }
            _ => format!("{reason} ({}).", workers.join(", ")),
        };
        groups.into_iter().take(NAMES_MAX).map(sentence).collect()
    }
}
