//! Checks each start of a built-in job's task against the committed records and the earlier starts of the same
//! [period](super::group).

use std::collections::BTreeMap;

use phalanx::{Instance, InstanceRecord, InstanceState, JobClass, NodeId, RestartWhen, TaskContext};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::POLL_INTERVAL;
use crate::cluster::Cluster;
use crate::job_entry::instance_of;
use crate::properties::{Violated, name};

/// The capacity of the channel, which is emptied before simulated time advances.
const STARTS_MAX: usize = 4_096;

pub(crate) struct Start {
    worker: NodeId,
    instance: Instance,
    token: Option<u64>,
}

/// The channel through which job handlers report their tasks to [`check_attempts`].
#[derive(Clone)]
pub(crate) struct Starts(mpsc::Sender<Start>);

impl Starts {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Start>) {
        let (sender, receiver) = mpsc::channel(STARTS_MAX);
        (Self(sender), receiver)
    }

    /// Reports that a task has started. Skips per-node jobs, whose attempts count from 1 again after their worker
    /// has left.
    pub(super) fn report<C: JobClass>(&self, cx: &TaskContext<C>) {
        if let Some(instance) = cx.instance().filter(|instance| instance.name().starts_with('#')) {
            let (worker, instance) = (cx.worker().clone(), instance.clone());
            // An error means that the run has ended.
            let _ = self.0.try_send(Start { worker, instance, token: cx.fencing_token() });
        }
    }
}

/// The history of one instance within a period.
#[derive(Default)]
struct Attempts {
    /// The worker and fencing token of each attempt that has started.
    started: BTreeMap<u64, (NodeId, Option<u64>)>,
    /// The attempt whose success a committed record has shown.
    succeeded: Option<u64>,
}

impl Attempts {
    fn check(&mut self, Start { worker, instance, token }: &Start) -> Option<Violated> {
        let attempt = instance.attempt();
        let violated =
            |property, but: String| Some((property, format!("{instance} started on {worker}, but {but}")));
        if let Some((other, _)) = self.started.insert(attempt, (worker.clone(), *token)) {
            return violated(name::ATTEMPT_ONCE, format!("had already started on {other}"));
        }
        if let Some(earlier) = self.succeeded.filter(|earlier| *earlier < attempt) {
            return violated(
                name::SUCCESS_IS_FINAL,
                format!("the success of attempt {earlier} was recorded"),
            );
        }
        let tokens = self.started.values().map(|(_, token)| *token);
        if token.is_none() || !tokens.is_sorted_by(|earlier, later| earlier < later) {
            return violated(
                name::ATTEMPT_TOKENS_RISE,
                format!("the attempts have the tokens {:?}", self.started),
            );
        }
        None
    }
}

/// Checks the reported starts for as long as the simulation runs.
pub(crate) async fn check_attempts(cluster: Cluster, mut starts: mpsc::Receiver<Start>) {
    let mut instances: BTreeMap<(u64, String, String), Attempts> = BTreeMap::new();
    let key = |period, instance: &Instance| (period, instance.job().to_owned(), instance.name().to_owned());
    while cluster.is_supervised() {
        let start = timeout(POLL_INTERVAL, starts.recv()).await;
        let Some(period) = cluster.period() else { continue };
        for instance in recorded_successes(&cluster).await {
            instances.entry(key(period, &instance)).or_default().succeeded.get_or_insert(instance.attempt());
        }
        if let Ok(Some(start)) = start {
            let violated = instances.entry(key(period, &start.instance)).or_default().check(&start);
            for (property, what) in violated.into_iter().chain(check_committed(&cluster, &start).await) {
                cluster.history().violated(property, what);
            }
        }
    }
}

/// Returns the attempts of finite jobs that one control node's copy shows as succeeded.
async fn recorded_successes(cluster: &Cluster) -> Vec<Instance> {
    let Some(control) = cluster.running_controls().into_iter().next() else { return Vec::new() };
    let jobs = control.jobs().list().await.into_iter();
    let records =
        jobs.filter(|job| job.spec.restart.when != RestartWhen::Always).flat_map(|job| job.instances);
    let succeeded = records.filter(|record| record.state == InstanceState::Succeeded);
    succeeded.filter_map(|record| instance_of(&record.tag())).collect()
}

/// Checks that a control node has applied the record of an attempt, or of a later one. The leader does so before it
/// confirms the write. Skips the check if that node may have restarted and not caught up yet.
async fn check_committed(cluster: &Cluster, Start { worker, instance, .. }: &Start) -> Option<Violated> {
    let covers = |record: &InstanceRecord| {
        let is_placed = record.place.as_ref().is_some_and(|place| place.node == *worker);
        instance_of(&record.tag()).is_some_and(|recorded| {
            recorded.name() == instance.name()
                && (recorded.attempt() > instance.attempt() || (recorded == *instance && is_placed))
        })
    };
    let (job, machines) = (instance.job().parse().ok()?, cluster.world.machines.iter());
    for (node, _) in machines.filter(|(_, machine)| machine.role == phalanx_base::Role::Control) {
        let control =
            cluster.control_named(node).filter(|control| control.records().status().borrow().has_quorum)?;
        if control.jobs().job(&job).await.is_some_and(|job| job.instances.iter().any(covers)) {
            return None;
        }
    }
    Some((
        name::COMMIT_BEFORE_START,
        format!("{instance} started on {worker}, but no control node has its record"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the property that a start violates after attempt 2 has started with token 20.
    fn violated_by(attempt: u64, token: Option<u64>, succeeded: Option<u64>) -> Option<&'static str> {
        let start = |worker: &str, attempt, token| Start {
            worker: worker.parse().expect("the node ID should be valid"),
            instance: Instance::new("web", "#0", attempt).expect("the names should be valid"),
            token,
        };
        let mut attempts = Attempts { succeeded, ..Attempts::default() };
        assert_eq!(attempts.check(&start("w", 2, Some(20))), None);
        attempts.check(&start("x", attempt, token)).map(|(property, _)| property)
    }

    #[test]
    fn start_is_checked_against_the_other_attempts() {
        assert_eq!(violated_by(3, Some(21), None), None);
        assert_eq!(violated_by(1, Some(19), Some(2)), None, "a start can arrive late");
        assert_eq!(violated_by(2, Some(21), None), Some(name::ATTEMPT_ONCE));
        assert_eq!(violated_by(3, Some(20), None), Some(name::ATTEMPT_TOKENS_RISE));
        assert_eq!(violated_by(1, None, None), Some(name::ATTEMPT_TOKENS_RISE));
        assert_eq!(violated_by(3, Some(21), Some(2)), Some(name::SUCCESS_IS_FINAL));
    }
}
