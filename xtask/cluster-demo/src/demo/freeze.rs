//! Scenarios with frozen nodes. A process stopped with `SIGSTOP` keeps its sockets open but does not respond,
//! like a hung machine. In `pause` the node resumes; in `silence` the nodes are declared dead and then
//! killed.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::{Demo, millis, now};
use crate::AnyError;
use crate::cluster::{Condition, Kind};
use crate::report::{FrozenControl, FrozenWorker, PausedControl};

/// How long the `pause` scenario freezes a control node: long enough to be reported down, but too short to
/// lose its partitions.
const FREEZE_TIME: Duration = Duration::from_secs(20);

/// The timeout for the membership views to agree after the frozen node resumes.
const AGREE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the views must keep agreeing. They can agree by chance before the resumed node notices the
/// elapsed time, and a suspicion takes a few seconds to be reported.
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

    /// Waits until every control node has seen all control nodes as alive and active for `AGREE_DURATION`.
    /// Returns the milliseconds from `since` to the start of that period, or `None` on timeout. Sets
    /// `balanced_at` to the time since which the cluster has been balanced.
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

    /// Freezes a worker until it is reported as not connected, and a control node until its workers have
    /// failed over. Kills each node afterwards.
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
        self.node_lost(&node);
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
