//! Plugs job supervision into a control node, and exports its metrics.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use phalanx_base::sorted::SortedMap;
use phalanx_node_core::internal::{
    ControlContext, Definition, Families, Service, hashed_key, metric_definitions,
};
use phalanx_supervision::{InstanceState, JobName, JobState};
use phalanx_vault::internal::Vault;

use super::supervisor::SupervisorDriver;
use super::{Inner, Job, Jobs, leases, records};
use crate::data::DataSets;
use crate::event::event_log::EventLog;

/// The maximum number of jobs with their own series. The rest are summed under the name `other`.
const JOBS_MAX: usize = 1_000;

impl Jobs {
    /// Adds jobs to a control node, and starts the supervisor for the node's share of them.
    pub(crate) fn start(cx: &mut ControlContext, log: EventLog, data: DataSets, vault: Vault) {
        [records::JOB_RECORDS, records::HISTORY, records::LOCKS]
            .into_iter()
            .for_each(|table| cx.record_table(table));
        let owned = cx.owned(|job: &JobName| hashed_key(job.as_str())).kept_while_syncing();
        let (records, view) = (cx.control.records.clone(), cx.control.membership.view());
        let wall_clock = cx.node.environment.wall_clock.clone();
        let jobs = Self(Arc::new(Inner {
            records,
            releases: cx.control.releases.clone(),
            wall_clock,
            view,
            owned: owned.clone(),
            log: log.clone(),
        }));
        let supervisor = SupervisorDriver::new(cx, owned, log, data, vault);
        cx.spawn(supervisor.run(jobs.clone()));
        cx.record_table(super::removals::REMOVALS);
        cx.spawn(jobs.clone().sweep_removed(cx.control.service.clone()));
        leases::start(cx);
        cx.add(jobs);
    }
}

metric_definitions! {
    JOBS "phalanx_jobs" Gauge Control ["status"] "Jobs that this control node supervises."
    JOB_TASKS "phalanx_job_tasks" Gauge Control ["name" "state"] "Instances of each job that this control node supervises, by state."
    JOB_TASKS_WANTED "phalanx_job_tasks_wanted" Gauge Control ["name"]
        "The desired number of instances of each supervised job. For a per-node job, this is the number \
         of matching nodes, and at least 1 unless it is stopped."
    JOB_ATTEMPTS "phalanx_job_attempts_total" Counter Control [] "Attempts started for job instances."
    JOB_FAILURES "phalanx_job_failures_total" Counter Control ["name"]
        "Attempts of each job that failed while this control node supervised it."
}

#[doc(hidden)]
impl Service for Jobs {
    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    /// Reports only the jobs that this node supervises, so that each job is counted once in the cluster.
    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let counts = self.0.log.counts();
            families.count(JOB_ATTEMPTS, &[], counts.attempts);
            self.collect_limit(families);

            let mut jobs = self.list().await;
            jobs.retain(|job| self.0.owned.is_assigned(&job.spec.name));
            let mut states = Vec::new();
            for job in &jobs {
                states.push(self.state(job).await);
            }
            for state in JOB_STATES {
                families.count(
                    JOBS,
                    &[state.as_str()],
                    states.iter().filter(|own| **own == state).count() as u64,
                );
            }
            for (name, sums) in summed(&jobs, &counts.failures) {
                families.count(JOB_FAILURES, &[name], sums.failures);
                families.count(JOB_TASKS_WANTED, &[name], sums.wanted);
                for (state, count) in sums.states {
                    families.count(JOB_TASKS, &[name, &state.to_string()], count);
                }
            }
        })
    }
}

const JOB_STATES: [JobState; 11] = [
    JobState::Placing,
    JobState::Placed,
    JobState::Updating,
    JobState::Paused,
    JobState::Degraded,
    JobState::Failed,
    JobState::Complete,
    JobState::Stopping,
    JobState::Stopped,
    JobState::Removing,
    JobState::Unknown,
];

/// The instance counts of one job. Jobs that exceed the limit on metric series share one set of counts under
/// the name `other`.
struct Instances {
    wanted: u64,
    failures: u64,
    states: Vec<(InstanceState, u64)>,
}

/// The instance states that are reported as label values.
const STATES: [InstanceState; 9] = [
    InstanceState::Pending,
    InstanceState::Starting,
    InstanceState::Running,
    InstanceState::Stopping,
    InstanceState::Succeeded,
    InstanceState::Failed,
    InstanceState::Killed,
    InstanceState::Lost,
    InstanceState::Unknown,
];

fn summed<'a>(jobs: &'a [Job], failures: &SortedMap<JobName, u64>) -> SortedMap<&'a str, Instances> {
    let mut sums: SortedMap<&str, Instances> = SortedMap::new();
    for (number, job) in jobs.iter().enumerate() {
        let name = if number < JOBS_MAX { job.spec.name.as_str() } else { "other" };
        let none = || Instances { wanted: 0, failures: 0, states: STATES.map(|state| (state, 0)).to_vec() };
        let sum = sums.entry(name).or_insert_with(none);
        let per_node = || job.instances.iter().filter(|record| record.is_wanted(&job.spec)).count() as u64;
        sum.wanted += job.desired().map_or_else(|| per_node().max((!job.spec.stopped).into()), u64::from);
        sum.failures += failures.get(&job.spec.name).unwrap_or(&0);
        for (state, count) in &mut sum.states {
            *count += job.instances.iter().filter(|instance| instance.state == *state).count() as u64;
        }
    }
    sums
}
