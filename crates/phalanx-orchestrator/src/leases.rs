//! Grants the leases that keep two attempts of a `stop-after` instance from running at the same time.
//!
//! # Protocol
//!
//! A *grant* names an attempt and a time `from` on the clock of its worker. The worker asks the task to stop
//! at `from` + `stop-after` + 20 s, unless a later grant arrives, and kills it 10 s after that. A program's
//! supervisor process enforces the same deadline one second later, in case the worker is frozen or dead.
//!
//! The job's supervisor sends the first grant with the start, which the worker accepts only until `from` +
//! 15 s. The worker's owner sends the others. Both take these steps in this order:
//!
//! 1. Choose a `from` that the worker's clock has already reached.
//! 2. Catch up with the records, which needs a quorum.
//! 3. Grant the lease if the instance's record shows this attempt on this worker as `Starting`, `Running` or
//!    `Stopping`.
//!
//! # Safety
//!
//! Once a start is sent, the supervisor ends the attempt only on a report from its worker, or from the state
//! `Unknown`. Let T be the time at which it saw that this state was committed. Its writes are ordered, and
//! conditional on its claim, so if it commits the attempt's end, the record has been `Unknown` since T. Step 2
//! is linearizable, so a grant that passed step 3 began step 2 before T. By step 1, **every grant has `from` ≤
//! T**, whichever node sent it and however long that node or the message was stalled. Therefore:
//!
//! - The task has been killed by T + `stop-after` + 31 s. The supervisor declares the attempt lost no earlier
//!   than T + `stop-after` + 45 s.
//! - The worker accepts no start after T + 15 s. The supervisor concludes that a start was lost only from a
//!   task listing that it requested after T + 20 s.
//!
//! A new supervisor takes its own, later T. The argument assumes that clock rates differ by at most 0.1 %, that
//! the worker's clock keeps running, and that the task can be killed. It does not cover `node forget`, or state
//! that has forked in single-voter mode or by a recovery. A task has no lease on a worker older than 0.1.13,
//! or while the records are gossiped. It then stops only if its worker has no owner.
//!
//! # Availability and cost
//!
//! A lease is renewed every 4 s, and a failed renewal is retried every second. With a `stop-after` of 10 s, a
//! task therefore survives 25 s without renewals. That covers a leader election, and the 15 s in which a worker
//! notices that its owner is dead. A control node makes one call per renewal to each of its workers that runs
//! such tasks, and catches up at most once per second. Without such tasks, it sends nothing.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::internal::WorkerTime;
use phalanx_jobs::{CallOptions, ControlService, OperationError, WorkerHandle};
use phalanx_node::internal::{ControlContext, Records};
use phalanx_supervision::{InstanceRecord, InstanceState, Tag};
use tokio::time::{Duration, Instant, sleep_until, timeout_at};

use crate::records::{INSTANCES, JOBS, StoredJob, instance_key, instance_of};

/// The interval at which due renewals are sent.
const TICK: Duration = Duration::from_secs(1);

/// The interval between two successful renewals on one worker, and the timeout of a renewal.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4);

/// Starts renewing the leases on the workers that this control node hosts.
pub fn start(cx: &mut ControlContext) {
    let renewer = Renewer {
        records: cx.control.records.clone(),
        service: cx.control.service.clone(),
        jobs: SortedMap::new(),
        attempts: SortedMap::new(),
        workers: SortedMap::new(),
        calls: FuturesUnordered::new(),
    };
    cx.spawn(renewer.run());
}

/// Returns the time from which an attempt's first lease counts, or `None` if the worker does not support
/// leases. An error is the reason why the attempt must not start.
pub async fn for_start(
    records: &Records,
    worker: &WorkerHandle,
    tag: &Tag,
) -> Result<Option<WorkerTime>, String> {
    let from = worker.grant_leases(None, Vec::new()).await.map_err(|error| error.to_string())?;
    records.catch_up().await.map_err(|error| format!("cannot grant the stop-after lease: {error}"))?;
    if !may_grant(records, worker.id(), tag) {
        return Err("another supervisor has taken over the attempt".to_owned());
    }
    Ok(from)
}

/// Returns whether the local copy of the records allows a lease for the attempt `tag` on `worker`.
fn may_grant(records: &Records, worker: &NodeId, tag: &Tag) -> bool {
    let stored = records.get(INSTANCES, &instance_key(&tag.job, &tag.instance));
    stored.and_then(|stored| postcard::from_bytes(&stored.value).ok()).is_some_and(
        |record: InstanceRecord| {
            matches!(record.state, InstanceState::Starting | InstanceState::Running | InstanceState::Stopping)
                && record.attempt == tag.attempt
                && record.place.is_some_and(|place| place.node == *worker)
        },
    )
}

/// The renewal state of one hosted worker.
struct Schedule {
    due_at: Instant,
    /// The latest reading of the worker's clock, and when it arrived.
    clock: Option<(WorkerTime, Instant)>,
}

/// The result of one call to a worker.
struct Renewal {
    worker: NodeId,
    from: Option<WorkerTime>,
    /// Whether the call included every live attempt on the worker.
    is_complete: bool,
    reply: Result<Option<WorkerTime>, OperationError>,
}

struct Renewer {
    records: Records,
    service: ControlService,
    /// For each job, whether its tasks may have leases. Tasks keep their leases when `stop-after` is removed
    /// from their job, until the rolling update replaces them.
    jobs: SortedMap<String, bool>,
    /// The live attempts of those jobs, by worker.
    attempts: SortedMap<NodeId, Vec<Tag>>,
    workers: SortedMap<NodeId, Schedule>,
    calls: FuturesUnordered<BoxFuture<'static, Renewal>>,
}

impl Renewer {
    async fn run(mut self) {
        let mut changes = self.records.changes();
        changes.mark_changed();
        loop {
            let is_changed = match self.attempts.is_empty() {
                true => changes.changed().await.map(|()| true),
                false => changes.has_changed(),
            };
            let Ok(is_changed) = is_changed else { return };
            if is_changed {
                changes.mark_unchanged();
                self.read_attempts();
            }
            let now = Instant::now();
            self.renew(now).await;
            while let Ok(Some(renewal)) = timeout_at(now + TICK, self.calls.next()).await {
                self.handle_renewal(renewal);
            }
            sleep_until(now + TICK).await;
        }
    }

    fn read_attempts(&mut self) {
        let known = std::mem::take(&mut self.jobs);
        self.attempts.clear();
        for (name, stored) in self.records.list(JOBS) {
            let live = || {
                let stored = self.records.children(INSTANCES, &name).into_iter();
                let records = stored.filter_map(|(_, one)| postcard::from_bytes(&one.value).ok());
                records.filter(|record: &InstanceRecord| record.state.is_live())
            };
            let has_stop_after =
                StoredJob::decode(&stored.value).is_some_and(|job| job.spec().on_lost.stop_after().is_some());
            // A change of `stop-after` resets the task version of the running attempts to 0.
            let had_stop_after = || live().any(|record| record.task_version == 0);
            let is_leased = has_stop_after || known.get(&name).copied().unwrap_or_else(had_stop_after);
            if is_leased {
                for record in live() {
                    if let Some(place) = &record.place {
                        self.attempts.entry(place.node.clone()).or_default().push(record.tag());
                    }
                }
            }
            self.jobs.insert(name, is_leased);
        }
    }

    /// Sends the renewals that are due. `now` must be later than the arrival of every clock reading.
    async fn renew(&mut self, now: Instant) {
        if self.attempts.is_empty() {
            return self.workers.clear();
        }
        let mut known = std::mem::take(&mut self.workers);
        for info in self.service.workers().await {
            if info.hosted.is_some() && self.attempts.contains_key(&info.worker) {
                let schedule = known.remove(&info.worker).unwrap_or(Schedule { due_at: now, clock: None });
                self.workers.insert(info.worker, schedule);
            }
        }
        if self.workers.values().all(|one| now < one.due_at) || self.records.catch_up().await.is_err() {
            return;
        }
        for (worker, schedule) in self.workers.iter_mut().filter(|(_, one)| one.due_at <= now) {
            schedule.due_at = now + RENEWAL_INTERVAL;
            let from = schedule.clock.map(|(time, arrived_at)| time.advanced_by(now - arrived_at));
            let live = &self.attempts[worker];
            let granted = live.iter().filter(|tag| may_grant(&self.records, worker, tag));
            let granted: Vec<_> = granted.filter_map(|tag| instance_of(tag).ok()).collect();
            let is_complete = granted.len() == live.len();
            let options = CallOptions { deadline: RENEWAL_INTERVAL, ..CallOptions::default() };
            let handle = self.service.worker(worker.clone()).with(options);
            self.calls.push(Box::pin(async move {
                let reply = handle.grant_leases(from, granted).await;
                Renewal { worker: handle.id().clone(), from, is_complete, reply }
            }));
        }
    }

    fn handle_renewal(&mut self, Renewal { worker, from, is_complete, reply }: Renewal) {
        let (Some(schedule), now) = (self.workers.get_mut(&worker), Instant::now()) else { return };
        let needs_retry = match reply {
            Ok(Some(time)) => {
                schedule.clock = Some((time, now));
                !is_complete || from.is_none_or(|from| !from.has_same_clock(time))
            }
            Ok(None) => false,
            Err(error) => {
                tracing::debug!(%worker, %error, "cannot renew the leases of a worker's tasks; retrying");
                true
            }
        };
        if needs_retry {
            schedule.due_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_jobs::DISCONNECT_GRACE;
    use phalanx_jobs::internal::{LEASE_SLACK, LEASED_START_WINDOW};
    use phalanx_supervision::{LATE_START_MAX, STOP_AFTER_MARGIN};

    use super::*;

    /// The worker's and the supervisor's timing constants are in crates that do not depend on each other.
    #[test]
    fn the_supervisor_waits_longer_than_the_worker() {
        let margin = Duration::from_secs(5);
        assert!(LEASE_SLACK + DISCONNECT_GRACE + margin <= STOP_AFTER_MARGIN);
        assert!(LEASED_START_WINDOW + margin <= LATE_START_MAX);
    }
}
