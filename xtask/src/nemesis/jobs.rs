//! The jobs workload: two services, and a stream of jobs that must run at most once.
//!
//! A fault that separates control nodes can lose a recent change, or give a job two supervisors. The
//! guarantees allow both. A run-once job may therefore repeat or vanish if such a fault occurs between its
//! submission and the moment when all control nodes report its start.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::cluster::{Cluster, eventually, now};
use super::history::{self, Instance, Run};
use super::schedule::{CONTROLS, Fault, Node, WORKERS};
use super::workload::Workload;

/// The name and the `[on-lost]` table of each service.
const SERVICES: [(&str, &str); 2] = [("waiting", ""), ("replacing", "[on-lost]\nreplace-after = '5s'")];
const SERVICE_INSTANCES: usize = 3;

/// The maximum number of run-once jobs, which is well below the limit of one supervisor.
const JOBS_MAX: u32 = 300;

/// The script of every task. Its arguments are the seconds to sleep and the exit code.
const TASK: &str = r#"record() {
    printf '{"job":"%s","instance":"%s","attempt":%s,"node":"%s","pid":%s,"succeeded":%s}\n' \
        "$PHALANX_JOB" "$PHALANX_INSTANCE" "$PHALANX_ATTEMPT" "${PWD##*/}" $$ "$1" >> ../truth.jsonl
}
record false
sleep "$1" && [ "$2" = 0 ] && record true
"#;

/// How far a run-once job has been replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replication {
    Pending,
    /// All control nodes have reported the job's start.
    Complete,
    /// The job was not acknowledged, or control nodes were separated while it was pending.
    Interrupted,
}

/// A row of `job ls`.
#[derive(Deserialize)]
struct JobRow {
    name: String,
    status: String,
}

/// The output of `job describe`.
#[derive(Deserialize)]
struct JobDetails {
    instances: Vec<Instance>,
}

/// The state of the jobs workload.
#[derive(Debug)]
pub(super) struct Jobs {
    /// The time between two run-once jobs.
    interval: Duration,
    next_submission: Instant,
    submitted: BTreeMap<String, Replication>,
}

impl Jobs {
    /// Creates a workload for faults that last `duration` in total.
    pub(super) fn new(duration: Duration) -> Self {
        let interval = (duration / JOBS_MAX).max(Duration::from_millis(500));
        Self { interval, next_submission: now(), submitted: BTreeMap::new() }
    }

    /// Submits a run-once job. The jobs cycle through the control nodes, the workers and four run times, and
    /// every fifth exits with an error.
    fn submit(&mut self, cluster: &Cluster, fault: Option<&Fault>) -> Result<(), String> {
        let number = self.submitted.len();
        let name = format!("once-{number}");
        let worker = WORKERS[number % WORKERS.len()];
        let settings = format!("count = 1\nwhere = 'host={worker}'\n[restart]\nwhen = 'never'");
        write_job(cluster, &name, &settings, [0, 1, 3, 6][number % 4], number % 5 == 4)?;
        let is_down =
            |node: &Node| matches!(fault, Some(Fault::Kill(down) | Fault::Freeze(down)) if down == node);
        let controls: Vec<Node> = CONTROLS.into_iter().filter(|node| !is_down(node)).collect();
        let applied =
            cluster.cli(controls[number / WORKERS.len() % controls.len()], &format!("job apply {name}.job"));
        self.submitted.insert(name, applied.map_or(Replication::Interrupted, |_| Replication::Pending));
        self.next_submission = now() + self.interval;
        Ok(())
    }

    fn pending(&mut self) -> impl Iterator<Item = (&String, &mut Replication)> {
        self.submitted.iter_mut().filter(|(_, replication)| **replication == Replication::Pending)
    }

    /// Marks the pending jobs whose start all control nodes report.
    fn observe_replication(&mut self, cluster: &Cluster) -> Result<(), String> {
        let views = statuses(cluster)?;
        for (name, replication) in self.pending() {
            let started = |status: &String| ["placed", "complete", "failed"].contains(&status.as_str());
            if views.iter().all(|view| view.get(name).is_some_and(started)) {
                *replication = Replication::Complete;
            }
        }
        Ok(())
    }
}

impl Workload for Jobs {
    fn prepare(&mut self, cluster: &Cluster) -> Result<(), String> {
        cluster.write("task.sh", TASK)?;
        cluster.write("truth.jsonl", "")?;
        for (name, on_lost) in SERVICES {
            let restart = "[restart]\nwhen = 'always'\npause-max = '2s'";
            write_job(
                cluster,
                name,
                &format!("count = {SERVICE_INSTANCES}\n{restart}\n{on_lost}"),
                u32::MAX,
                false,
            )?;
            eventually("a healthy cluster accepts a job", || {
                cluster.cli(CONTROLS[0], &format!("job apply {name}.job"))
            })?;
        }
        wait_for_services(cluster)?;
        // These jobs start before the first fault, so every schedule checks some jobs without exemption.
        (0..2 * WORKERS.len()).try_for_each(|_| self.submit(cluster, None))?;
        eventually("a healthy cluster starts every job", || {
            self.observe_replication(cluster)?;
            self.pending().next().map_or(Ok(()), |(name, _)| Err(format!("{name} has not started")))
        })
    }

    fn step(&mut self, cluster: &Cluster, fault: Option<&Fault>) -> Result<(), String> {
        if now() >= self.next_submission {
            self.submit(cluster, fault)?;
        }
        if fault.is_some_and(Fault::separates_controls) {
            self.pending().for_each(|(_, replication)| *replication = Replication::Interrupted);
        } else if self.pending().next().is_some() {
            // This fails while a control node restarts. The next step tries again.
            let _ = self.observe_replication(cluster);
        }
        Ok(())
    }

    fn check(&mut self, cluster: &Cluster) -> Result<String, String> {
        let view =
            eventually("every run-once job ends, and all control nodes report the same result", || {
                let mut views = statuses(cluster)?;
                for name in self.submitted.keys() {
                    let reported: Vec<_> =
                        views.iter().map(|view| view.get(name).map(String::as_str)).collect();
                    let has_ended = matches!(reported[0], None | Some("complete" | "failed"));
                    if !has_ended || reported.iter().any(|status| *status != reported[0]) {
                        return Err(format!("the control nodes report {name} as {reported:?}"));
                    }
                }
                Ok(views.swap_remove(0))
            })?;
        wait_for_services(cluster)?;
        let truth = truth(cluster)?;
        let (mut exempt, mut repeated) = (0, 0);
        for (name, replication) in &self.submitted {
            let runs: Vec<&Run> = truth.iter().filter(|run| run.job == *name).collect();
            let may_repeat = *replication == Replication::Interrupted;
            history::check_run_once(&runs, view.get(name).map(String::as_str), may_repeat)
                .map_err(|error| format!("job {name} {error}"))?;
            exempt += usize::from(may_repeat);
            repeated += usize::from(runs.len() > 1);
        }
        let complete = view.values().filter(|status| *status == "complete").count();
        Ok(format!(
            "the services converged; of {} run-once jobs, {complete} succeeded, {exempt} were allowed to \
             repeat and {repeated} did",
            self.submitted.len()
        ))
    }
}

fn write_job(cluster: &Cluster, name: &str, settings: &str, seconds: u32, fails: bool) -> Result<(), String> {
    let arguments = format!("['../task.sh', '{seconds}', '{}']", u8::from(fails));
    let text = format!("name = '{name}'\n{settings}\n[process]\nprogram = 'sh'\narguments = {arguments}\n");
    cluster.write(&format!("{name}.job"), &text)
}

/// Returns each control node's map from job names to statuses.
fn statuses(cluster: &Cluster) -> Result<Vec<BTreeMap<String, String>>, String> {
    let by_name = |rows: Vec<JobRow>| rows.into_iter().map(|job| (job.name, job.status)).collect();
    CONTROLS.into_iter().map(|control| cluster.query(control, "job ls").map(by_name)).collect()
}

fn wait_for_services(cluster: &Cluster) -> Result<(), String> {
    eventually("a service runs exactly its count of processes, and every control node reports them", || {
        for ((name, _), control) in SERVICES.iter().flat_map(|service| CONTROLS.map(|node| (service, node))) {
            let details: JobDetails = cluster.query(control, &format!("job describe {name}"))?;
            let truth = truth(cluster)?;
            let live: Vec<&Run> = truth.iter().filter(|run| run.job == *name && is_alive(run)).collect();
            history::check_service(SERVICE_INSTANCES, &live, &details.instances)
                .map_err(|error| format!("job {name} on {control}: {error}"))?;
        }
        Ok(())
    })
}

fn truth(cluster: &Cluster) -> Result<Vec<Run>, String> {
    let text = fs::read_to_string(cluster.directory.join("truth.jsonl"));
    history::parse(&text.map_err(|error| format!("cannot read the ground truth: {error}"))?)
}

/// Returns whether a run's process exists. Its environment rules out a zombie and a reused PID.
fn is_alive(run: &Run) -> bool {
    let environment = fs::read_to_string(format!("/proc/{}/environ", run.pid)).unwrap_or_default();
    [format!("PHALANX_JOB={}", run.job), format!("PHALANX_ATTEMPT={}", run.attempt)]
        .iter()
        .all(|expected| environment.split('\0').any(|entry| entry == expected))
}
