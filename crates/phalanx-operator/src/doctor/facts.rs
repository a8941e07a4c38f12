//! The data that is collected from a cluster for diagnosis.

use std::collections::BTreeMap;

use phalanx::{MetricFamily, MetricValue, NodeId};
use phalanx_base::sorted::{SortedMap, SortedSet};

#[cfg(feature = "json")]
use crate::api::batches::BatchView;
use crate::{ControlStatus, JobLine, MissingNode, NodeNotice, Part, Status};

/// The data about a cluster that [`examine`](crate::examine) checks. Anything that is absent is assumed to be
/// healthy.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Facts {
    /// The status of the queried node, including its view of the cluster.
    pub status: Option<Status>,
    /// The conditions that the queried node currently reports to operators.
    pub notices: Vec<NodeNotice>,
    /// The metrics of each node that responded.
    pub metrics: BTreeMap<NodeId, Vec<MetricFamily>>,
    /// The control nodes that are considered alive but did not respond.
    pub silent: Vec<NodeId>,
    /// The workers that disconnected without leaving gracefully and have not returned.
    pub missing: Vec<MissingNode>,
    /// All jobs of the cluster.
    pub jobs: Vec<JobFacts>,
    /// The data sets that workers hold but the control nodes have no record of.
    pub orphaned_sets: Vec<phalanx::SetName>,
    /// The job of each running task whose job no longer exists, by the task's full name.
    pub(crate) orphaned_tasks: BTreeMap<String, String>,
    /// The batches that have items left but run none, by name.
    #[cfg(feature = "json")]
    pub(crate) stalled_batches: SortedMap<String, BatchView>,
    /// The batches whose sampled files are lost, on no reachable node, or under-replicated.
    pub(crate) lost_files: Vec<String>,
    pub(crate) unavailable_files: Vec<String>,
    pub(crate) short_files: Vec<String>,
    /// Whether those three lists are complete, and so more recent than the metrics.
    pub(crate) are_files_audited: bool,
    /// The size of each durable MQTT session's queue, if their log is nearly full.
    pub(crate) mqtt_queues: BTreeMap<String, u64>,
    /// The secrets in the vault that the queried node cannot decrypt.
    pub(crate) unreadable_secrets: Vec<String>,
    /// The problems of schedules: the schedule's name, and the problem's kind, description and remedy.
    pub(crate) schedule_problems: Vec<[String; 4]>,
    /// Why notices are not delivered.
    pub(crate) notification_error: Option<String>,
    #[cfg(feature = "json")]
    pub(crate) expiring_logins: Vec<crate::api::access::ExpiringLogin>,
    /// The time of the latest backup, if the next one is overdue.
    pub(crate) overdue_backup: Option<String>,
    /// The subject of a check that has failed or timed out.
    pub(crate) unchecked: Option<&'static str>,
    /// Whether the queried node still gossips its records, and has not switched to Raft.
    pub(crate) is_on_gossip: bool,
    #[cfg(feature = "json")]
    pub(crate) versions: Option<crate::api::cluster::VersionsView>,
    /// The owners of the batches and jobs.
    pub(crate) users: SortedSet<String>,
    /// The nodes that run programs without restricting their file access.
    pub(crate) unisolated: Vec<String>,
    pub(crate) state: super::state::StateFacts,
}

/// Returns the value of a counter or gauge, and 0 for any other metric type.
pub(super) fn number(value: &MetricValue) -> f64 {
    match value {
        MetricValue::Number(number) => *number,
        _ => 0.0,
    }
}

/// The data about one job that [`examine`](crate::examine) checks.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobFacts {
    /// The job's entry in the job list.
    pub job: JobLine,
    /// The reason why the job is not running as specified, if known.
    pub waits: Option<String>,
}

impl JobFacts {
    /// Creates the facts for a job from its list entry and the reason why it is waiting.
    #[must_use]
    pub fn new(job: JobLine, waits: Option<String>) -> Self {
        Self { job, waits }
    }
}

impl Facts {
    /// Returns whether the cluster keeps its state on disk, and is not strict.
    #[doc(hidden)]
    #[must_use]
    pub fn should_be_strict(&self) -> bool {
        self.state.should_be_strict
    }

    /// Returns a recommendation if several users run work on nodes that do not isolate it.
    #[doc(hidden)]
    #[must_use]
    pub fn sharing_advice(&self) -> Option<String> {
        (self.users.len() > 1 && !self.unisolated.is_empty()).then(|| {
            format!(
                "{} users run work, and their programs can read and delete each other's files on {}. Set \
                 drivers.process.isolation = \"auto\" there, which needs Linux 5.19 with Landlock, and \
                 enforce-ownership = true on the control nodes.",
                self.users.len(),
                super::name_list(&self.unisolated)
            )
        })
    }

    /// Returns the control node status of the queried node, or `None` if it is a worker.
    pub(super) fn control(&self) -> Option<&ControlStatus> {
        match &self.status.as_ref()?.part {
            Part::Control(control) => Some(control),
            Part::Worker(_) => None,
        }
    }

    /// Returns, for each node that reports the metric `name`, the sum of the series that have all these label
    /// values.
    pub(super) fn sums(&self, name: &str, labels: &[&str]) -> SortedMap<&NodeId, f64> {
        let sum = |families: &Vec<MetricFamily>| {
            let family = families.iter().find(|family| family.name == name)?;
            let has_all =
                |values: &[String]| labels.iter().all(|label| values.iter().any(|value| value == label));
            let numbers = family.series.iter().filter(|series| has_all(&series.labels));
            Some(numbers.map(|series| number(&series.value)).sum())
        };
        self.metrics.iter().filter_map(|(node, families)| Some((node, sum(families)?))).collect()
    }

    /// Returns the names of the nodes whose sum for the metric `name` satisfies `predicate`.
    pub(super) fn nodes_where(
        &self,
        name: &str,
        labels: &[&str],
        predicate: impl Fn(f64) -> bool,
    ) -> Vec<String> {
        let sums = self.sums(name, labels).into_iter().filter(|(_, sum)| predicate(*sum));
        sums.map(|(node, _)| node.to_string()).collect()
    }
}
