//! Health checks for a running program.
//!
//! A probe command is treated like any other program: the policy must allow it, and it has its own
//! supervisor. It runs with the environment, working directory and cgroups of the checked program. Its output
//! is not stored on disk.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::TaskContext;
use phalanx_jobs::internal::Extensions;
use tokio::time::{Instant, sleep, timeout};

use super::cgroup::Cgroups;
use super::handler::{Registered, Shared, panicked};
use super::items::artifacts::task_sandbox;
use super::protocol::{Ended, Report, Request, StartSpec};
use super::supervisor::SupervisorHandle;
use crate::health::{HealthCheck, HealthTracker, Probe, run_probe, timeout_message};
use crate::options::RunOptions;
use crate::output::Mask;
use crate::private;
use crate::process::class::{Process, ProcessError, Run};

/// How long a supervisor may take to start a probe command. Not counted toward the check's timeout.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a killed probe command and its descendants may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(15);

/// The probe command's subdirectory of the task directory.
const DIRECTORY: &str = "check";

/// A future that runs health checks until the program is unhealthy, then returns the reason.
pub(super) type HealthCheckFuture = Pin<Box<dyn Future<Output = String> + Send>>;

impl Run {
    /// Returns the run to persist for a program that outlives the worker process. It has the health check but no
    /// other environment variables, because those may contain secrets.
    pub(super) fn to_kept(&self, health: Option<HealthCheck>) -> Self {
        Self { environment: BTreeMap::new(), ..self.clone() }
            .with(&RunOptions { health, ..RunOptions::default() })
    }

    /// Returns the options of this run's task, and removes any that are stored in the run.
    pub(super) fn take_options(&mut self, extensions: &Extensions) -> Result<RunOptions, ProcessError> {
        RunOptions::take(extensions, &mut self.environment)
            .map_err(|error| ProcessError::Invalid(error.to_string()))
    }
}

/// Builds the `Run` specification for a health check command. The command gets the working directory and
/// limits of the program that it checks.
fn probe_run(run: &Run, argv: &[String], environment: BTreeMap<String, String>) -> Run {
    let (program, arguments) =
        argv.split_first().map_or((String::new(), &[][..]), |(first, rest)| (first.clone(), rest));
    Run {
        folder: run.folder.clone(),
        limits: run.limits,
        environment,
        ..Run::new(program).arguments(arguments)
    }
}

/// The result of a health check, with the reason if it failed.
type Verdict = Result<(), String>;

/// The reason why a health check could not run, such as a full disk on the worker. This does not count as a
/// failed check.
struct Inconclusive(String);

/// The state needed to run a program's health check.
pub(super) struct HealthChecker {
    shared: Arc<Shared>,
    cx: Arc<TaskContext<Process>>,
    check: HealthCheck,
    /// The specification with which the checked program was started.
    run: Run,
    groups: Cgroups,
    /// The task's directory.
    directory: PathBuf,
}

/// A health check, paired with the `Run` specification of the program that it checks. The specification's
/// environment variables are removed.
pub(super) type Health = (HealthCheck, Run);

impl Shared {
    /// Validates a run's health check. The policy must allow a probe command like any other program.
    pub(super) fn health(
        &self,
        run: &Run,
        check: Option<HealthCheck>,
    ) -> Result<Option<Health>, ProcessError> {
        let Some(check) = check else { return Ok(None) };
        if let Probe::Command(argv) = &check.probe {
            self.policy.check(&probe_run(run, argv, run.environment.clone()))?;
        }
        Ok(Some((check, Run { environment: BTreeMap::new(), ..run.clone() })))
    }
}

impl HealthChecker {
    /// Creates the checker for a task's program, or returns `None` if it has no health check.
    pub(super) fn new(
        registered: &Registered,
        cx: &Arc<TaskContext<Process>>,
        health: Option<Health>,
    ) -> Option<Self> {
        let (check, run) = health?;
        let (shared, cx, groups) = (registered.shared.clone(), cx.clone(), registered.groups.clone());
        let directory = shared.policy.logs.join(&registered.name);
        Some(Self { shared, cx, check, run, groups, directory })
    }

    /// Starts checking the program, which is now running with `environment`.
    pub(super) fn start(self, environment: BTreeMap<String, String>, mask: Mask) -> HealthCheckFuture {
        Box::pin(async move {
            let mut tracker = HealthTracker::new(self.check.clone(), Instant::now().into_std());
            loop {
                sleep(tracker.next_delay(Instant::now().into_std())).await;
                let probed = match tracker.probe() {
                    Probe::Command(argv) => {
                        self.command(probe_run(&self.run, argv, environment.clone()), mask.clone()).await
                    }
                    probe => {
                        let reached = run_probe(probe, Ipv4Addr::UNSPECIFIED.into(), tracker.timeout()).await;
                        reached.map_err(|error| Inconclusive(error.to_string()))
                    }
                };
                let verdict = match probed {
                    Ok(verdict) => verdict,
                    Err(Inconclusive(why)) => {
                        tracing::warn!(task = %self.cx.id(), why, "cannot run the health check; this attempt is not counted");
                        continue;
                    }
                };
                self.cx.note_health(verdict.is_ok()).await;
                if let Some(why) = tracker.handle(Instant::now().into_std(), verdict) {
                    return why;
                }
            }
        })
    }

    /// Runs the probe command once. Dropping the future kills it and its descendants.
    async fn command(&self, run: Run, mask: Mask) -> Result<Verdict, Inconclusive> {
        let (shared, directory) = (self.shared.clone(), self.directory.join(DIRECTORY));
        let groups = self.groups.clone();
        let prepared = self.cx.blocking(move || prepare(&shared, run, &directory, &groups)).await;
        let begin = match prepared.map_err(|error| panicked(&error)).flatten() {
            Ok(begin) => {
                let sandbox = task_sandbox(&self.shared.policy, &self.cx, &begin.launch.working_directory);
                StartSpec { mask, sandbox, ..begin }
            }
            Err(ProcessError::Disk(why)) => return Err(Inconclusive(why)),
            Err(error) => return Ok(Err(error.to_string())),
        };
        let inconclusive = |error: std::io::Error| Inconclusive(error.to_string());
        let mut supervised =
            SupervisorHandle::start(&self.shared.policy, begin, None).await.map_err(inconclusive)?;
        match timeout(START_TIMEOUT, supervised.next()).await {
            Ok(Ok(Report::Started { .. })) => {}
            Ok(Ok(Report::Failed(why))) => return Err(Inconclusive(why)),
            Ok(Ok(_)) | Err(_) => {
                return Err(Inconclusive("the supervisor did not start the command".to_owned()));
            }
            Ok(Err(error)) => return Err(inconclusive(error)),
        }
        let verdict = match timeout(self.check.timeout, wait_for_exit(&mut supervised)).await {
            Ok(ended) => ended.and_then(|ended| probe_result(&ended)),
            Err(_) => {
                // If the request cannot be sent, the supervisor and its program are already gone.
                let _ = supervised.send(&Request::Kill).await;
                let timed_out = Err(timeout_message(self.check.timeout));
                if timeout(KILL_TIMEOUT, wait_for_exit(&mut supervised)).await.is_err() {
                    // If the command still does not exit, leave it to its supervisor.
                    return Ok(timed_out);
                }
                timed_out
            }
        };
        supervised.wait().await;
        Ok(verdict)
    }
}

/// Waits for the probe command's exit status, or for the reason why it did not start.
async fn wait_for_exit(supervised: &mut SupervisorHandle) -> Result<Ended, String> {
    loop {
        match supervised.next().await {
            Ok(Report::Ended(ended)) => return Ok(ended),
            Ok(Report::Failed(why)) => return Err(why),
            Ok(_) => {}
            Err(error) => return Err(format!("lost the command's supervisor: {error}")),
        }
    }
}

fn probe_result(ended: &Ended) -> Result<(), String> {
    match ended.last_lines.last() {
        _ if ended.exit.is_success() => Ok(()),
        Some(line) => Err(format!("{}: {line}", ended.exit)),
        None => Err(ended.exit.to_string()),
    }
}

/// Checks the probe command against the policy and recreates its directory.
fn prepare(shared: &Shared, run: Run, directory: &Path, groups: &Cgroups) -> Result<StartSpec, ProcessError> {
    let permit = shared.policy.check(&run)?;
    let disk = |error: std::io::Error| ProcessError::Disk(error.to_string());
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(disk(error)),
        _ => private::create_dir(directory).map_err(disk)?,
    }
    let (resources, _) = shared.plan_limits(&permit, groups);
    let begin = shared.start_spec(run, permit, directory.to_owned(), groups, resources);
    // The cgroups belong to the checked program, whose own supervisor removes them.
    Ok(StartSpec { log_bytes_max: 0, cgroups: Vec::new(), ..begin })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_check_round_trips_through_environment() {
        let check = HealthCheck::new(Probe::Command(vec!["sh".into(), "-c".into(), "exit 0".into()]));
        let mut run = Run::new("sh").environment("A", "1").health_check(&check);
        assert_eq!(run.health(), Some(check.clone()));
        let take_health =
            |run: &mut Run| run.take_options(&Extensions::default()).map(|options| options.health);
        assert_eq!(take_health(&mut run), Ok(Some(check.clone())));
        assert_eq!(run.to_kept(Some(check.clone())), Run::new("sh").health_check(&check));
        assert_eq!(run, Run::new("sh").environment("A", "1"));
        assert_eq!(take_health(&mut run), Ok(None));
        let later = take_health(&mut Run::new("sh").environment("=health", "9\0x"));
        assert!(matches!(later, Err(ProcessError::Invalid(why)) if why.contains("upgrade the worker")));
    }
}
