//! Explains what a batch is doing, and why its items wait.

use std::ops::Range;

use phalanx_base::NodeId;
use phalanx_base::fields::Fields;
use phalanx_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Batch, Post};
use crate::engine::ranges::Ranges;
use crate::engine::supply::no_worker;
use crate::entry::Phase;
use crate::model::{Activity, WaitReason};
use crate::options::{AtQuota, AwaitedWorkers, Held};

/// The limit on the workers that one reason names, and on the reasons that workers give.
const NAMES_MAX: usize = 5;

/// The limit on [`AwaitedWorkers`].
const AWAITED_MAX: usize = 64;

fn stalled(text: String) -> WaitReason {
    WaitReason { text, is_stalled: true }
}

fn normal(text: String) -> WaitReason {
    WaitReason { text, is_stalled: false }
}

/// The workers that run some items of a batch.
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
    /// The items that ran at the last report, and all that may run by now.
    pub(in crate::engine) running: Ranges,
    pub(in crate::engine) active: Ranges,
}

impl Batch {
    pub(in crate::engine::scheduler) fn placement(&self, indexes: &Range<u64>) -> Placement {
        let open = |items: &Ranges| {
            items.within(indexes.clone()).collect::<Ranges>().difference(&self.journal.live.done)
        };
        let workers = self.posts.iter().map(|(worker, post)| WorkerPlacement {
            worker: worker.clone(),
            is_unreachable: post.is_silent,
            running: open(&post.running),
            active: open(&post.held.iter().chain(post.active.iter()).collect()),
        });
        Placement {
            workers: workers.filter(|it| !it.active.is_empty()).collect(),
            is_known: self.awaited.is_empty(),
        }
    }

    pub(in crate::engine::scheduler) fn activity(
        &self,
        now: Instant,
        scheduler: NodeId,
        may_replace: bool,
    ) -> Activity {
        let busy = self.posts.iter().filter(|(_, post)| !post.running.is_empty());
        let unplaced =
            self.pool.fresh.within(self.floor()..u64::MAX).map(|range| range.end - range.start).sum::<u64>()
                + self.due_retries(now).count() as u64;
        let unplaced = unplaced.min(self.allowance());
        let mut waiting = self.batch_reasons(now, unplaced);
        waiting.extend(self.worker_reasons(now, may_replace).into_iter().map(stalled));
        let mut fields = Fields::default();
        if let Some(reason) = self.quota_reason(now) {
            waiting.insert(0, reason);
            // The markers always fit.
            _ = fields.set(&AtQuota);
            if self.quota.as_ref().is_some_and(|share| share.allowance.excess.is_some()) {
                _ = fields.set(&Held);
            }
        }
        // One number always fits.
        _ = self.seconds_left(now).map(|left| fields.set(&left));
        let awaited = self.posts.iter().filter(|(worker, post)| {
            self.awaited.contains(*worker) || (post.is_silent && !post.held.is_empty())
        });
        let awaited = Vec::from_iter(awaited.take(AWAITED_MAX).map(|(worker, _)| worker.clone()));
        if !awaited.is_empty() {
            _ = fields.set(&AwaitedWorkers(awaited));
        }
        Activity {
            scheduler,
            running: busy.map(|(worker, post)| (worker.clone(), post.running.len() as u32)).collect(),
            waiting,
            items_per_second: self.journal.items_per_second(now),
            unplaced,
            fields,
        }
    }

    /// Returns whether the usable workers have all reported, and have no resources for further items.
    fn are_workers_full(&self) -> bool {
        let usable = || self.posts.values().filter(|post| post.is_usable());
        usable().any(|post| post.has_seen_demand)
            && usable().all(|post| post.generation.is_some() && post.wanted == 0)
    }

    /// Explains why no usable worker asks for an item.
    fn shortage(&self, now: Instant) -> String {
        let mut usable = self.posts.values().filter(|post| post.is_usable());
        if usable.all(|post| post.condition.is_some_and(|it| it.is_full_of_tasks)) {
            "Jobs and tasks hold the workers' resources".to_owned()
        } else if !self.reserving.is_empty() {
            let workers: Vec<_> = self.reserving.iter().take(NAMES_MAX).map(NodeId::as_str).collect();
            format!(
                "Workers keep resources free for this batch until enough items end ({})",
                workers.join(", ")
            )
        } else if self.next_fresh().is_none()
            && self.due_retries(now).next().is_some()
            && !self.idle.is_empty()
        {
            "Retries wait for busy workers, because items have failed or not succeeded on the others"
                .to_owned()
        } else {
            "The workers' resources are in use, or they run their maximum of items".to_owned()
        }
    }

    fn batch_reasons(&self, now: Instant, unplaced: u64) -> Vec<WaitReason> {
        let (spec, mut reasons) = (&self.header.spec, Vec::new());
        let errors =
            [("Results cannot be recorded", &self.commit_error), ("Items cannot be read", &self.load_error)];
        for (problem, error) in errors {
            reasons.extend(error.iter().map(|error| stalled(format!("{problem}: {error}."))));
        }
        reasons.extend(self.secrets.as_ref().err().map(|why| stalled(format!("No item can start; {why}."))));
        if self.header.phase == Phase::Paused {
            reasons.push(normal("The batch is paused.".to_owned()));
        } else if let Some(max) =
            spec.max_running.filter(|max| self.held >= u64::from(*max) && self.pool.len() > 0)
        {
            reasons.push(normal(format!(
                "The batch has reached its limit of {max} running items (max-running)."
            )));
        }
        let backing_off = self.pool.retries.iter().filter(|(due, _)| *due > now).count();
        if backing_off > 0 {
            reasons.push(normal(format!(
                "Failed items wait for the end of their retry backoff: {backing_off}."
            )));
        }
        let is_waiting = |index: &&u64| !self.posts.values().any(|post| post.running.contains(**index));
        if let Some(index) = self.raises.keys().find(is_waiting) {
            reasons.push(normal(format!(
                "Items wait to run again with more memory, such as item {}.",
                index + 1
            )));
        }
        let is_connected = |post: &Post| post.is_eligible && !post.is_silent;
        if unplaced > 0 && self.are_workers_full() {
            reasons.push(normal(format!("{}; each item needs {}.", self.shortage(now), spec.needs)));
        } else if unplaced > 0 && self.has_worker_list && !self.posts.values().any(is_connected) {
            reasons.push(no_worker(spec));
        }
        reasons
    }

    fn worker_reasons(&self, now: Instant, may_replace: bool) -> Vec<String> {
        let mut groups: SortedMap<String, Vec<&str>> = SortedMap::new();
        for (worker, post) in &self.posts {
            let reason = if post.is_silent && (!post.held.is_empty() || self.awaited.contains(worker)) {
                match may_replace {
                    true => format!(
                        "Items of unreachable workers run again after {:?}",
                        self.header.spec.lost_after
                    ),
                    false => {
                        "Items of unreachable workers wait, because many nodes are unreachable".to_owned()
                    }
                }
            } else if let Some(streak) = self.suspicion(now, post).filter(|_| post.backoff_until.is_none()) {
                format!(
                    "Suspect workers get one item at a time, because items keep failing there with {}",
                    streak.cause
                )
            } else if self.pool.len() == 0 || post.is_silent {
                continue;
            } else if let Some(refusal) = &post.refusal {
                format!("Workers refuse the items: {refusal}")
            } else if let Some(unfitness) = &post.unfitness {
                format!("Workers lack the Python environment: {}", unfitness.reason)
            } else if post.backoff_until.is_some() {
                format!("Workers get few items after repeated errors: {}", post.fault)
            } else {
                continue;
            };
            groups.entry(reason).or_default().push(worker.as_str());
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
