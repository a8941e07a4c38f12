//! Runs each worker in a Slurm job that has the worker's name.
//!
//! `scontrol` shows a job's script, so the join token is in a private file. A worker reads the file only when its job
//! starts, and so gets a valid token and current addresses however long it has waited.

mod shape;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use phalanx::provision::{MachineStatus as Status, Offer, Provider, ProvisionError};
use phalanx::{Login, NodeId, Resources};
use phalanx_base::sorted::SortedMap;
use zeroize::Zeroizing;

use super::program::{self, Failure, OUTPUT_MAX};
use super::token::Tokens;
use crate::config::{Provision, SlurmOptions, SlurmSettings};
use shape::{Refusal, Shape};

/// Ends the name of the file that has the options with which a job was submitted.
const OPTIONS_SUFFIX: &str = ".phalanx.options";

const LOG_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How long after `provision.idle` a worker exits by itself, in case no control node provisions any more.
const IDLE_MARGIN: Duration = Duration::from_secs(60);

/// The environment variables that hide jobs, that would give a worker the memory of an allocation in which the control
/// node runs, or that stand for options which Phalanx sets or relies on.
const WITHHELD_VARIABLES: &[&str] = &[
    "SQUEUE_",
    "SCANCEL_",
    "SLURM_MEM_PER_",
    "SBATCH_ARRAY_INX",
    "SBATCH_ERROR",
    "SBATCH_EXPORT",
    "SBATCH_JOB_NAME",
    "SBATCH_OUTPUT",
    "SBATCH_REQUEUE",
    "SBATCH_SIGNAL",
    "SBATCH_WAIT",
];

pub(super) struct Slurm {
    settings: SlurmSettings,
    kind: Provision,
    tokens: Tokens,
    /// The path at the agent's start, which an upgrade does not invalidate.
    executable: PathBuf,
    shape: Option<Shape>,
    /// The token that this node has last written to the file.
    token: Option<Login>,
}

/// Returns why Slurm refuses a job with these options, unless only the user's limit on jobs is reached.
pub(crate) async fn check_options(options: &SlurmOptions) -> Result<(), String> {
    match Shape::query(options).await {
        Err(Refusal::Invalid(problem)) => Err(problem),
        Ok(_) | Err(Refusal::AtLimit(_)) => Ok(()),
    }
}

impl Drop for Slurm {
    fn drop(&mut self) {
        let prefix = format!("{}-", self.kind.prefix);
        let workers = self.tokens.control.machines().list();
        let names = Vec::from_iter(workers.iter().map(NodeId::as_str).filter(|it| it.starts_with(&prefix)));
        if !names.is_empty() {
            tracing::warn!(
                "the Slurm jobs keep running, so that this node can reuse them if it restarts; to end them: \
                 scancel $(squeue -h -o %i -n {})",
                names.join(",")
            );
        }
    }
}

impl Provider for Slurm {
    async fn start(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
        let shape = self.shape().await?;
        self.renew_token().await?;
        let file = self.options_file(worker);
        fs::write(&file, self.settings.options.words.join("\n"))
            .map_err(|error| Failure::not_run(format!("cannot write {}: {error}", file.display())))?;

        let log = self.log_file(worker).to_string_lossy().replace('%', "%%");
        let mut sbatch = command("sbatch");
        sbatch.args([
            "--nodes=1",
            "--no-requeue",
            &format!("--job-name={worker}"),
            &format!("--output={log}"),
        ]);
        sbatch.args(shape.time_before_signal().map(|_| shape::SIGNAL));
        sbatch.args(&self.settings.options.words);
        sbatch.envs(std::env::var_os("PHALANX_PYTHON").map(|python| ("PHALANX_PYTHON", python)));

        match program::run(sbatch, &self.script(worker, &shape)).await {
            Ok(_) => Ok(()),
            Err(failure) if shape::is_at_limit(&failure) => {
                let _ = fs::remove_file(file);
                Err(ProvisionError::at_limit(failure))
            }
            Err(failure) => Err(failure.into()),
        }
    }

    async fn stop(&mut self, worker: &NodeId) -> Result<(), ProvisionError> {
        let mut scancel = command("scancel");
        scancel.args([&own_jobs(), &format!("--name={worker}")]).args(self.settings.options.clusters());
        program::run(scancel, "").await?;
        Ok(())
    }

    fn reports_status(&self) -> bool {
        true
    }

    async fn status(
        &mut self,
        workers: &BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Status>, ProvisionError> {
        if let Err(error) = self.renew_token().await {
            tracing::warn!(%error, "pending Slurm jobs may be unable to join");
        }

        let names = format!("--name={}", Vec::from_iter(workers.iter().map(NodeId::as_str)).join(","));
        let mut squeue = command("squeue");
        squeue.args([&own_jobs(), &names, "--all", "--states=all", "--noheader", "--format=%j %i %T %r"]);
        squeue.args(self.settings.options.clusters());
        let output = program::run(squeue, "").await?;

        let mut jobs: SortedMap<_, _> = output.complete_stdout()?.lines().filter_map(parse_job).collect();
        let status =
            |worker: &NodeId| Some((worker.clone(), self.refine(worker, jobs.remove(worker.as_str()))?));
        Ok(workers.iter().filter_map(status).collect())
    }

    async fn offer(&mut self) -> Result<Offer, ProvisionError> {
        let shape = self.shape().await?;
        Ok(Offer { time_limit: shape.time_for_items(), size: shape.size })
    }
}

impl Slurm {
    pub(super) fn new(settings: SlurmSettings, kind: Provision, tokens: Tokens) -> Self {
        let executable = std::env::current_exe().unwrap_or_else(|_| "phalanx".into());
        Self { settings, kind, tokens, executable, shape: None, token: None }
    }

    /// Checks the options, unless that has succeeded before.
    async fn shape(&mut self) -> Result<Shape, ProvisionError> {
        if let Some(shape) = &self.shape {
            return Ok(shape.clone());
        }

        match Shape::query(&self.settings.options).await {
            Ok(shape) => Ok(self.shape.insert(shape).clone()),
            Err(Refusal::AtLimit(reason)) => Err(ProvisionError::at_limit(reason)),
            Err(Refusal::Invalid(problem)) => Err(Failure::not_run(problem).into()),
        }
    }

    /// Returns the script of a worker's job.
    fn script(&self, worker: &NodeId, shape: &Shape) -> String {
        let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
        let Provision { limits, labels, resources, .. } = &self.kind;
        let idle = match limits.min {
            0 => format!("{}s", limits.idle.saturating_add(IDLE_MARGIN).as_secs()),
            _ => "never".to_owned(),
        };
        let mut script = format!(
            "#!{}\nexec {} worker --as-me --fresh-directories --node={worker} --idle-exit {idle} --join-file {}",
            crate::installation::environment_shell(),
            quoted(&self.executable.to_string_lossy()),
            quoted(&self.token_file().to_string_lossy())
        );

        if let Some(time) = shape.time_before_signal() {
            script += &format!(" --time-limit {}s", time.as_secs());
        }
        if !labels.is_empty() {
            script += &format!(" --labels {}", quoted(&labels.to_string()));
        }
        // The worker detects the other resources, so that it offers only what it has.
        let custom = resources.iter().filter(|(name, _)| !["cores", "memory", "gpu"].contains(name));
        let custom = custom.fold(Resources::new(), |all, (name, amount)| all.with(name, amount));
        if !custom.is_empty() {
            script += &format!(" --resources {}", quoted(&custom.to_string()));
        }
        script + "\n"
    }

    /// Completes the status that Slurm lists for a worker's job with what its files show.
    fn refine(&self, worker: &NodeId, listed: Option<Job>) -> Option<Status> {
        let log = self.log_file(worker);
        let reason = match listed {
            // The job is cancelled and replaced, unless Slurm refuses the new options. A suspended job has a log.
            Some(Job::Is(Status::Pending(_)))
                if self.shape.is_some() && self.is_outdated(worker) && !log.exists() =>
            {
                return Some(Status::Preempted);
            }
            Some(Job::NeverStarts(reason)) => return Some(Status::Ended(reason)),
            Some(Job::Is(Status::Ended(reason))) => reason,
            Some(Job::Is(status)) => return Some(status),
            // Slurm lists an ended job only for a while.
            None if log.exists() => "Slurm no longer lists its job".to_owned(),
            None => return None,
        };

        let log_name = log.display();
        Some(Status::Ended(match tail(&log) {
            Ok(text) => format!("{reason}; {log_name} ends with: {text}"),
            Err(error) => {
                format!(
                    "{reason}; cannot read {log_name}: {error}; compute nodes must share provision.slurm.directory"
                )
            }
        }))
    }

    /// Returns the workers that were requested with other options.
    pub(super) fn outdated_workers(&self) -> BTreeSet<NodeId> {
        let files = fs::read_dir(&self.settings.directory).into_iter().flatten().flatten();
        let workers =
            files.filter_map(|it| NodeId::new(it.file_name().to_str()?.strip_suffix(OPTIONS_SUFFIX)?).ok());
        workers.filter(|worker| self.is_outdated(worker)).collect()
    }

    fn is_outdated(&self, worker: &NodeId) -> bool {
        fs::read_to_string(self.options_file(worker))
            .is_ok_and(|it| it != self.settings.options.words.join("\n"))
    }

    fn options_file(&self, worker: &NodeId) -> PathBuf {
        self.settings.directory.join(format!("{worker}{OPTIONS_SUFFIX}"))
    }

    fn token_file(&self) -> PathBuf {
        self.settings.directory.join("join-token")
    }

    fn log_file(&self, worker: &NodeId) -> PathBuf {
        self.settings.directory.join(format!("{worker}.phalanx.log"))
    }

    async fn renew_token(&mut self) -> Result<(), Failure> {
        let file = self.token_file();
        if self.token.as_ref().is_some_and(|token| self.tokens.is_current(token)) && file.exists() {
            return Ok(());
        }
        let temporary = file.with_extension("new");
        let failure = |error| Failure::not_run(format!("cannot write {}: {error}", file.display()));
        DirBuilder::new().recursive(true).mode(0o700).create(&self.settings.directory).map_err(failure)?;
        // An interrupted renewal may have left the file.
        let _ = fs::remove_file(&temporary);
        let mut new = crate::login::create(&temporary).map_err(failure)?;
        let token = self.tokens.issue(true).await?;
        let written = new.write_all(Zeroizing::new(token.expose() + "\n").as_bytes());
        written
            .and_then(|()| new.sync_all())
            .and_then(|()| fs::rename(&temporary, &file))
            .map_err(failure)?;
        self.token = Some(token);
        if let Err(error) = self.remove_old_logs() {
            tracing::debug!(%error, "cannot remove the logs of old Slurm jobs");
        }
        Ok(())
    }

    /// Measures ages against the new token file, because a file server has its own clock.
    fn remove_old_logs(&self) -> io::Result<()> {
        let now = self.token_file().metadata()?.modified()?;
        for entry in fs::read_dir(&self.settings.directory)?.flatten() {
            let name = entry.file_name();
            if [".phalanx.log", OPTIONS_SUFFIX].iter().any(|suffix| name.to_string_lossy().ends_with(suffix))
                && now.duration_since(entry.metadata()?.modified()?).is_ok_and(|age| age > LOG_RETENTION)
            {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Returns a Slurm command without the [`WITHHELD_VARIABLES`].
fn command(name: &str) -> Command {
    let mut command = program::command(Path::new(name));
    program::withhold(&mut command, WITHHELD_VARIABLES);
    command
}

fn own_jobs() -> String {
    format!("--user={}", rustix::process::getuid().as_raw())
}

/// A job as `squeue` lists it.
#[derive(Debug, PartialEq, Eq)]
enum Job {
    Is(Status),
    /// Slurm has accepted the job, but keeps it pending for ever.
    NeverStarts(String),
}

fn parse_job(line: &str) -> Option<(String, Job)> {
    let line = program::one_line(line);
    let mut words = line.splitn(4, ' ');
    let (name, id, state) = (words.next()?, words.next()?, words.next()?);
    let cause = words.next().unwrap_or(state);
    if state == "PENDING" && shape::exceeds_limit_per_job(cause) {
        let reason = format!(
            "Slurm job {id} exceeds a limit of its QOS or account ({cause}); request less time or a smaller job"
        );
        return Some((name.to_owned(), Job::NeverStarts(reason)));
    }

    let status = match state {
        "RUNNING" => Status::Running,
        "PREEMPTED" | "CANCELLED" => Status::Preempted,
        "COMPLETING" | "COMPLETED" | "FAILED" | "TIMEOUT" | "OUT_OF_MEMORY" | "NODE_FAIL" | "BOOT_FAIL"
        | "DEADLINE" => Status::Ended(format!("Slurm job {id} is {state}")),
        "PENDING" => Status::Pending(format!("Slurm job {id}: {cause}")),
        _ => Status::Pending(format!("Slurm job {id}: {state}")),
    };
    Some((name.to_owned(), Job::Is(status)))
}

fn tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(OUTPUT_MAX as u64)))?;
    file.take(OUTPUT_MAX as u64).read_to_end(&mut bytes)?;
    Ok(program::one_line(&String::from_utf8_lossy(&bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_states_end_a_job() {
        let job = |line| parse_job(line).unwrap().1;
        assert!(matches!(job("a 7 PENDING QOSMaxWallDurationPerJobLimit"), Job::NeverStarts(_)));
        assert!(matches!(job("a 7 PENDING QOSMaxJobsPerUserLimit"), Job::Is(_)));
        assert_eq!(parse_job("CLUSTER: other"), None);

        let status = |line| match job(line) {
            Job::Is(status) => status,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            status("a 7 PENDING Nodes are down"),
            Status::Pending("Slurm job 7: Nodes are down".to_owned())
        );
        assert!(matches!(status("a 7 A_NEW_STATE None"), Status::Pending(_)));
        assert!(matches!(status("a 7 TIMEOUT TimeLimit"), Status::Ended(_)));
        assert_eq!(status("a 7 PREEMPTED None"), Status::Preempted);
    }
}
