//! Fault injection: killing, adding, draining and freezing nodes while the workload runs. The `begin_*`
//! methods only start a change. If the script started the change, it waits for the result. If a key press
//! did, the result is watched in the background.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Demo, Leave, millis, now};
use crate::AnyError;
use crate::cluster::{Condition, Kind};
use crate::protocol::Order;
use crate::report::{
    FrozenControl, FrozenWorker, JoinedControl, JoinedWorker, KilledControl, KilledWorker, LeftControl,
    PausedControl,
};

/// How long to wait after a change for the last request results to be reported.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Returns the counts that have increased from `before` to `now`, with their increase.
fn since(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let more = |reason: &String, count: u64| count - before.get(reason).copied().unwrap_or(0);
    let counts = now.iter().map(|(reason, count)| (reason.clone(), more(reason, *count)));
    counts.filter(|(_, count)| *count > 0).collect()
}

impl Demo {
    /// Returns the available control node that hosts the most workers.
    pub(crate) fn busiest_control(&self) -> Option<String> {
        self.cluster.available_controls().max_by_key(|control| self.cluster.hosted_by(control).len()).cloned()
    }

    /// Returns the worker that runs the most tasks or batch items.
    pub(crate) fn busy_worker(&self) -> Option<String> {
        let work = self.work.borrow();
        self.cluster.workers.iter().max_by_key(|worker| work.running.get(*worker)).cloned()
    }

    /// Kills a control node with `SIGKILL`. Returns the workers that it hosted.
    pub(crate) async fn begin_kill_control(&mut self, victim: &str) -> Result<BTreeSet<String>, AnyError> {
        self.changes.begin(self.elapsed(), Kind::Killed, victim, &mut self.cluster);
        self.processes.kill(victim).await?;
        self.operations.killed(now());
        self.record_departure(victim);
        let orphans = self.cluster.control_crashed(victim);
        self.controls_killed += 1;
        self.control_gone(victim);
        self.operations.node_lost(victim);
        self.mark(&format!("killed control node {victim}, which hosted {} of the workers", orphans.len()));
        Ok(orphans)
    }

    /// Kills a worker with `SIGKILL`.
    pub(crate) async fn begin_kill_worker(&mut self, victim: &str) -> Result<(), AnyError> {
        self.processes.kill(victim).await?;
        self.operations.killed(now());
        self.operations.node_lost(victim);
        self.record_departure(victim);
        self.cluster.worker_gone(victim);
        self.broadcast_workers().await?;
        self.mark(&format!("killed worker {victim}"));
        Ok(())
    }

    pub(crate) async fn begin_join_control(&mut self) -> Result<String, AnyError> {
        // A node that expects only itself forms its own cluster at once, and knows no worker until it meets the others.
        let name = self.start_control(2)?;
        self.changes.begin(self.elapsed(), Kind::Joined, &name, &mut self.cluster);
        self.mark(&format!("started control node {name}"));
        self.broadcast_workers().await?;
        Ok(name)
    }

    pub(crate) async fn begin_join_worker(&mut self) -> Result<String, AnyError> {
        let name = self.start_worker()?;
        self.mark(&format!("started worker {name}"));
        self.broadcast_workers().await?;
        Ok(name)
    }

    /// Orders a control node to leave gracefully, and stops giving it work.
    pub(crate) async fn begin_leave(&mut self, node: &str) -> Result<(), AnyError> {
        self.changes.begin(self.elapsed(), Kind::Left, node, &mut self.cluster);
        self.cluster.unavailable.insert(node.to_owned());
        if let Some(topics) = &mut self.topics {
            topics.control_lost(now(), node);
        }
        let hosted: Vec<String> = self.cluster.hosted_by(node).into_iter().collect();
        self.mark(&format!("ordered control node {node} to leave; it hosts {} of the workers", hosted.len()));
        let leave = Leave { hosted, counts: self.cluster.counts.clone(), moved_before_exit: None };
        self.leaves.insert(node.to_owned(), leave);
        self.processes.send(node, &Order::Leave).await?;
        Ok(())
    }

    /// Kills the busiest control node, and waits for its workers to fail over. Returns the
    /// measurements, except for `settled_ms`, and the time of the kill.
    pub(crate) async fn kill_control(&mut self) -> Result<Option<(KilledControl, Instant)>, AnyError> {
        let Some(victim) = self.busiest_control() else { return Ok(None) };
        let killed_at = now();
        let workers = self.begin_kill_control(&victim).await?;
        let proxies_moved = workers.len();
        let Some(detected_ms) = self.wait(&Condition::Down(victim.clone()), killed_at).await? else {
            return Ok(None);
        };
        let rehosted = Condition::Rehosted { control: victim, workers };
        let Some(rehosted_ms) = self.wait(&rehosted, killed_at).await? else { return Ok(None) };
        Ok(Some((KilledControl { detected_ms, rehosted_ms, proxies_moved, settled_ms: 0 }, killed_at)))
    }

    pub(crate) async fn kill_worker(&mut self) -> Result<Option<KilledWorker>, AnyError> {
        let Some(victim) = self.busy_worker() else { return Ok(None) };
        let killed_at = now();
        self.begin_kill_worker(&victim).await?;
        let detected_ms = self.wait(&Condition::NotConnected(victim), killed_at).await?;
        Ok(detected_ms.map(|detected_ms| KilledWorker { detected_ms, not_connected_ms: detected_ms }))
    }

    pub(crate) async fn join_control(&mut self) -> Result<Option<JoinedControl>, AnyError> {
        let (before, counts) = (self.cluster.placed(), self.cluster.counts.clone());
        let reasons = self.cluster.reasons.clone();
        let joined_at = now();
        let name = self.begin_join_control().await?;
        let Some(active_ms) = self.wait(&Condition::Active(name.clone()), joined_at).await? else {
            return Ok(None);
        };
        let active_at = joined_at + Duration::from_millis(active_ms);
        let Some(settled_ms) = self.wait(&Condition::Balanced, active_at).await? else { return Ok(None) };
        let after = self.cluster.placed();
        let moved = |worker: &String, host: &String| after.get(worker).is_some_and(|now| now != host);
        let proxies_moved = before.iter().filter(|(worker, host)| moved(worker, host)).count();
        self.run_until(REPORT_DELAY, |_| false).await?;
        let joined = JoinedControl {
            proxies_moved,
            ideal_share: 1.0 / self.cluster.controls.len() as f64,
            share: self.cluster.shares().get(&name).copied().unwrap_or(0.0),
            active_ms,
            settled_ms,
            requests_failed_by_move: self.cluster.counts.requests_failed_to_live
                - counts.requests_failed_to_live,
            requests_failed_of_newcomer: self.cluster.failed_by.get(&name).copied().unwrap_or(0),
            requests_failed_reasons: since(&reasons, &self.cluster.reasons),
            gaps: self.cluster.counts.gaps - counts.gaps,
            duplicates: self.cluster.counts.duplicates - counts.duplicates,
        };
        self.log_success(&format!(
            "{name} owns {:.1} % of the partitions (ideal: {:.1} %); requests that failed during the \
             join: {}",
            100.0 * joined.share,
            100.0 * joined.ideal_share,
            joined.requests_failed_by_move,
        ));
        Ok(Some(joined))
    }

    pub(crate) async fn join_worker(&mut self) -> Result<Option<JoinedWorker>, AnyError> {
        let joined_at = now();
        let name = self.begin_join_worker().await?;
        let ready_ms = self.wait(&Condition::Placed(name), joined_at).await?;
        Ok(ready_ms.map(|ready_ms| JoinedWorker { ready_ms }))
    }

    /// Orders the busiest control node to leave gracefully, and measures the effect on callers.
    pub(crate) async fn leave_control(&mut self) -> Result<Option<LeftControl>, AnyError> {
        let Some(node) = self.busiest_control() else { return Ok(None) };
        let ordered_at = now();
        self.begin_leave(&node).await?;
        if self.wait(&Condition::Exited(node.clone()), ordered_at).await?.is_none() {
            return Ok(None);
        }
        let exited_at = self.cluster.seen_exited(&node).unwrap_or(ordered_at);
        let left_ms = millis(exited_at - self.cluster.seen_leaving(&node).unwrap_or(ordered_at));
        let settled_ms = self.wait(&Condition::Balanced, exited_at).await?;
        self.run_until(REPORT_DELAY, |_| false).await?;
        let Some(leave) = self.leaves.remove(&node) else { return Ok(None) };
        let counts = &self.cluster.counts;
        Ok(Some(LeftControl {
            node,
            workers_before: leave.hosted.len(),
            moved_before_exit: leave.moved_before_exit.unwrap_or(0),
            not_connected_seen: counts.not_connected - leave.counts.not_connected,
            requests_failed: counts.requests_failed_to_live - leave.counts.requests_failed_to_live,
            left_ms,
            settled_ms,
        }))
    }
}

// Scenarios with frozen nodes. A process stopped with `SIGSTOP` keeps its sockets open but does not respond,
// like a hung machine. In `pause` the node resumes; in `silence` the nodes are declared dead and then
// killed.

/// How long the `pause` scenario freezes a control node: long enough to be reported down, but too short to
/// lose its partitions.
const FREEZE_TIME: Duration = Duration::from_secs(20);

/// The timeout for the membership views to agree after the frozen node resumes.
const AGREE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the membership views must keep agreeing. A single check is not enough: the views can agree by
/// chance before the resumed node notices the elapsed time, and a suspicion takes a few seconds to be
/// reported.
const AGREE_DURATION: Duration = Duration::from_secs(8);

/// How long to watch for a worker with two hosts after the cluster has settled.
const OBSERVE_TIME: Duration = Duration::from_secs(3);

impl Demo {
    /// Freezes the busiest control node for `FREEZE_TIME`, resumes it, and measures the recovery.
    pub(crate) async fn pause_control(&mut self) -> Result<Option<PausedControl>, AnyError> {
        let Some(node) = self.busiest_control() else { return Ok(None) };
        let boots = self.cluster.boots(&node);
        let stopped_at = now();
        self.freeze_control(&node)?;
        self.run_until(FREEZE_TIME, |_| false).await?;
        let detected_ms = self.cluster.seen_down(&node).map(|at| millis(at - stopped_at));
        self.processes.freeze(&node, false)?;
        self.operations.killed(now());
        let resumed_at = now();
        self.mark(&format!("resumed control node {node}"));
        let balanced_at = Cell::new(None);
        let Some(views_agree_ms) = self.views_agree(resumed_at, &balanced_at).await? else {
            self.log_error(&format!(
                "the membership views did not agree within {} s",
                AGREE_TIMEOUT.as_secs()
            ));
            return Ok(None);
        };
        self.log_success(&format!("the membership views agree again after {views_agree_ms} ms"));
        self.cluster.unavailable.remove(&node);
        let settled_ms = match balanced_at.get() {
            Some(at) => Some(millis(at - resumed_at)),
            None => self.wait(&Condition::Balanced, resumed_at).await?,
        };
        let mut owners_per_worker_max = self.cluster.hosts_max();
        let observe_until = now() + OBSERVE_TIME;
        while now() < observe_until {
            let seen = owners_per_worker_max;
            self.run_until(observe_until - now(), |demo| demo.cluster.hosts_max() > seen).await?;
            owners_per_worker_max = seen.max(self.cluster.hosts_max());
        }
        self.cluster.tally.recovered(&node);
        self.broadcast_workers().await?;
        let restarted = self.cluster.seen_exited(&node).is_some() || self.cluster.boots(&node) > boots;
        Ok(Some(PausedControl {
            node,
            detected_ms,
            views_agree_ms,
            settled_ms,
            owners_per_worker_max,
            restarted,
        }))
    }

    /// Waits until the control nodes have all seen each other as alive and active for a continuous
    /// `AGREE_DURATION`. Returns the milliseconds from `since` to the start of that period, or `None` on
    /// timeout. Meanwhile, keeps `balanced_at` set to the time at which the cluster last became balanced.
    async fn views_agree(
        &mut self,
        since: Instant,
        balanced_at: &Cell<Option<Instant>>,
    ) -> Result<Option<u64>, AnyError> {
        let agree = |demo: &Demo| {
            balanced_at.set(demo.cluster.is_balanced().then(|| balanced_at.get().unwrap_or_else(now)));
            let all = &demo.cluster.controls;
            demo.cluster.all_see_alive(all) && demo.cluster.all_see_active(all)
        };
        let until = since + AGREE_TIMEOUT;
        while self.run_until(until.saturating_duration_since(now()), agree).await? {
            let agreed_at = now();
            if !self.run_until(AGREE_DURATION, |demo| !agree(demo)).await? {
                return Ok(Some(millis(agreed_at - since)));
            }
        }
        Ok(None)
    }

    /// Freezes a worker until it is reported as not connected, then kills it. Next, freezes a control node
    /// until its workers have failed over, then kills that node too.
    pub(crate) async fn freeze_and_kill(&mut self) -> Result<(), AnyError> {
        // The remaining control nodes must be a majority of the roster, which includes the killed ones.
        while self.cluster.controls.len() < self.controls_killed + 3 {
            self.begin_join_control().await?;
            if self.wait(&Condition::Balanced, now()).await?.is_none() {
                break;
            }
        }
        self.findings.silent_worker = self.freeze_and_kill_worker().await?;
        self.findings.silent_control = self.freeze_and_kill_control().await?;
        Ok(())
    }

    async fn freeze_and_kill_worker(&mut self) -> Result<Option<FrozenWorker>, AnyError> {
        let Some(node) = self.busy_worker() else { return Ok(None) };
        let stopped_at = now();
        self.processes.freeze(&node, true)?;
        self.operations.killed(now());
        self.cluster.worker_gone(&node);
        self.broadcast_workers().await?;
        self.mark(&format!("froze worker {node}"));
        let not_connected_ms = self.wait(&Condition::NotConnected(node.clone()), stopped_at).await?;
        self.processes.kill(&node).await?;
        self.record_departure(&node);
        Ok(not_connected_ms.map(|not_connected_ms| FrozenWorker { node, not_connected_ms }))
    }

    async fn freeze_and_kill_control(&mut self) -> Result<Option<FrozenControl>, AnyError> {
        let Some(node) = self.busiest_control() else { return Ok(None) };
        let stopped_at = now();
        self.changes.begin(self.elapsed(), Kind::Killed, &node, &mut self.cluster);
        let workers = self.freeze_control(&node)?;
        let down = Condition::Down(node.clone());
        let rehosted = Condition::Rehosted { control: node.clone(), workers: workers.into_iter().collect() };
        let detected_ms = self.wait(&down, stopped_at).await?;
        let rehosted_ms = self.wait(&rehosted, stopped_at).await?;
        self.processes.kill(&node).await?;
        self.record_departure(&node);
        self.controls_killed += 1;
        self.control_gone(&node);
        self.operations.node_lost(&node);
        self.mark(&format!("killed the frozen control node {node}"));
        let settled_ms = self.wait(&Condition::Balanced, stopped_at).await?;
        let (Some(detected_ms), Some(rehosted_ms)) = (detected_ms, rehosted_ms) else { return Ok(None) };
        Ok(Some(FrozenControl { node, detected_ms, rehosted_ms, settled_ms }))
    }

    /// Freezes a control node with `SIGSTOP`. Returns the workers that it hosts.
    fn freeze_control(&mut self, node: &str) -> Result<Vec<String>, AnyError> {
        self.processes.freeze(node, true)?;
        self.operations.killed(now());
        self.cluster.unavailable.insert(node.to_owned());
        if let Some(topics) = &mut self.topics {
            topics.control_lost(now(), node);
        }
        let orphans = self.cluster.control_crashed(node);
        self.mark(&format!("froze control node {node}, which hosts {} of the workers", orphans.len()));
        Ok(orphans.into_iter().collect())
    }
}
