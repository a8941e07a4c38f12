//! The jobs workload: two services, and a stream of jobs that must run at most once.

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
    /// The run-once jobs, each with whether it was acknowledged.
    submitted: BTreeMap<String, bool>,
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
        self.submitted.insert(name, applied.is_ok());
        self.next_submission = now() + self.interval;
        Ok(())
    }
}

impl Workload for Jobs {
    fn prepare(&mut self, cluster: &Cluster) -> Result<(), String> {
        cluster.launcher.write("task.sh", TASK)?;
        cluster.launcher.write("truth.jsonl", "")?;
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
        // Every schedule thus has acknowledged jobs, some of which still run during the first fault.
        (0..2 * WORKERS.len()).try_for_each(|_| self.submit(cluster, None))?;
        match self.submitted.iter().find(|(_, is_acknowledged)| !**is_acknowledged) {
            Some((name, _)) => Err(format!("a healthy cluster has refused the job {name}")),
            None => Ok(()),
        }
    }

    fn step(&mut self, cluster: &Cluster, fault: Option<&Fault>) -> Result<(), String> {
        if now() >= self.next_submission { self.submit(cluster, fault) } else { Ok(()) }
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
        for (name, is_acknowledged) in &self.submitted {
            let runs: Vec<&Run> = truth.iter().filter(|run| run.job == *name).collect();
            history::check_run_once(&runs, view.get(name).map(String::as_str), *is_acknowledged)
                .map_err(|error| format!("job {name} {error}"))?;
        }
        let acknowledged = self.submitted.values().filter(|is_acknowledged| **is_acknowledged).count();
        let complete = view.values().filter(|status| *status == "complete").count();
        Ok(format!(
            "the services converged; of {} run-once jobs, {acknowledged} were acknowledged and {complete} \
             succeeded",
            self.submitted.len()
        ))
    }
}

fn write_job(cluster: &Cluster, name: &str, settings: &str, seconds: u32, fails: bool) -> Result<(), String> {
    let arguments = format!("['../task.sh', '{seconds}', '{}']", u8::from(fails));
    let text = format!("name = '{name}'\n{settings}\n[process]\nprogram = 'sh'\narguments = {arguments}\n");
    cluster.launcher.write(&format!("{name}.job"), &text)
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
    let text = fs::read_to_string(cluster.launcher.path("truth.jsonl"));
    history::parse(&text.map_err(|error| format!("cannot read the ground truth: {error}"))?)
}

/// Returns whether a run's process exists. Its environment rules out a zombie and a reused PID.
fn is_alive(run: &Run) -> bool {
    let environment = fs::read_to_string(format!("/proc/{}/environ", run.pid)).unwrap_or_default();
    [format!("PHALANX_JOB={}", run.job), format!("PHALANX_ATTEMPT={}", run.attempt)]
        .iter()
        .all(|expected| environment.split('\0').any(|entry| entry == expected))
}
