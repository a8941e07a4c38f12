//! Runs each worker in a Slurm job that has the worker's name.
//!
//! `scontrol` shows a job's script, so the join token is in a private file. A worker reads the file only when its job
//! starts, and so gets a valid token and current addresses however long it has waited.

mod shape;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use phalanx::{Login, NodeId};
use phalanx_base::sorted::SortedMap;
use zeroize::Zeroizing;

use super::plan::Status;
use super::program::{self, Failure, OUTPUT_MAX};
use super::token::Tokens;
use crate::config::{ProvisionLimits as Limits, SlurmSettings};
pub(crate) use shape::Shape;

/// Ends the name of the file that has the options with which a job was submitted.
const OPTIONS_SUFFIX: &str = ".phalanx.options";

const LOG_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// How long after `provision.idle` a worker exits by itself, in case no control node provisions any more.
const IDLE_MARGIN: Duration = Duration::from_secs(60);

pub(super) struct Slurm {
    settings: SlurmSettings,
    limits: Limits,
    /// The path at the agent's start, which an upgrade does not invalidate.
    executable: PathBuf,
    pub(super) shape: Option<Shape>,
    /// The token that this node has last written to the file.
    token: Option<Login>,
}

impl Slurm {
    pub(super) fn new(settings: SlurmSettings, limits: Limits) -> Self {
        let executable = std::env::current_exe().unwrap_or_else(|_| "phalanx".into());
        Self { settings, limits, executable, shape: None, token: None }
    }

    /// Checks the options, unless that has succeeded before.
    pub(super) async fn check(&mut self) -> Result<Shape, Failure> {
        let shape = match self.shape.take() {
            Some(shape) => shape,
            None => Shape::query(&self.settings.options).await.map_err(Failure::not_run)?,
        };
        Ok(self.shape.insert(shape).clone())
    }

    pub(super) async fn submit(&mut self, worker: &NodeId, tokens: &Tokens) -> Result<(), Failure> {
        let shape = self.check().await?;
        self.renew_token(tokens).await?;
        let file = self.options_file(worker);
        fs::write(&file, self.settings.options.words.join("\n"))
            .map_err(|error| Failure::not_run(format!("cannot write {}: {error}", file.display())))?;
        let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        let idle = match self.limits.min {
            0 => format!("{}s", self.limits.idle.saturating_add(IDLE_MARGIN).as_secs()),
            _ => "never".to_owned(),
        };
        let mut script = format!(
            "#!/bin/sh\nexec {} worker --as-me --fresh-directories --node={worker} --idle-exit {idle} --join-file {}",
            quoted(&self.executable),
            quoted(&self.token_file())
        );
        let log = self.log_file(worker).to_string_lossy().replace('%', "%%");
        let mut sbatch = command("sbatch");
        sbatch.args([
            "--nodes=1",
            "--no-requeue",
            &format!("--job-name={worker}"),
            &format!("--output={log}"),
        ]);
        if let Some(time) = shape.time_before_signal() {
            sbatch.arg(shape::SIGNAL);
            script += &format!(" --time-limit {}s", time.as_secs());
        }
        sbatch.args(&self.settings.options.words);
        sbatch.envs(std::env::var_os("PHALANX_PYTHON").map(|python| ("PHALANX_PYTHON", python)));
        program::run(sbatch, &(script + "\n")).await.map(drop)
    }

    pub(super) fn cancellation(worker: &NodeId) -> Command {
        let mut scancel = command("scancel");
        scancel.args([&own_jobs(), &format!("--name={worker}")]);
        scancel
    }

    pub(super) async fn status(
        &mut self,
        workers: &BTreeSet<NodeId>,
        tokens: &Tokens,
    ) -> Result<SortedMap<String, Status>, Failure> {
        if let Err(error) = self.renew_token(tokens).await {
            tracing::warn!(%error, "pending Slurm jobs may be unable to join");
        }
        let names = format!("--name={}", Vec::from_iter(workers.iter().map(NodeId::as_str)).join(","));
        let mut squeue = command("squeue");
        squeue.args([&own_jobs(), &names, "--all", "--states=all", "--noheader", "--format=%j %i %T %r"]);
        let output = program::run(squeue, "").await?;
        let mut jobs: SortedMap<_, _> = output.complete_stdout()?.lines().filter_map(parse_job).collect();
        for worker in workers {
            let log = self.log_file(worker);
            // The job is cancelled and replaced, unless Slurm refuses the new options. A suspended job has a log.
            if let Some(status @ Status::Pending(_)) = jobs.get_mut(worker.as_str())
                && (self.shape.is_some() && self.is_outdated(worker) && !log.exists())
            {
                *status = Status::Preempted;
            }
            // Slurm lists an ended job only for a while.
            if !jobs.contains_key(worker.as_str()) && log.exists() {
                jobs.insert(worker.to_string(), Status::Ended("Slurm no longer lists its job".to_owned()));
            }
            if let Some(Status::Ended(reason)) = jobs.get_mut(worker.as_str()) {
                *reason += &match tail(&log) {
                    Ok(text) => format!("; {} ends with: {text}", log.display()),
                    Err(error) => format!(
                        "; cannot read {}: {error}; compute nodes must share provision.slurm.directory",
                        log.display()
                    ),
                };
            }
        }
        Ok(jobs)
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

    async fn renew_token(&mut self, tokens: &Tokens) -> Result<(), Failure> {
        let file = self.token_file();
        if self.token.as_ref().is_some_and(|token| tokens.is_current(token)) && file.exists() {
            return Ok(());
        }
        let temporary = file.with_extension("new");
        let failure = |error| Failure::not_run(format!("cannot write {}: {error}", file.display()));
        DirBuilder::new().recursive(true).mode(0o700).create(&self.settings.directory).map_err(failure)?;
        // An interrupted renewal may have left the file.
        let _ = fs::remove_file(&temporary);
        let mut new = crate::login::create(&temporary).map_err(failure)?;
        let token = tokens.issue(true).await?;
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

/// Returns a Slurm command without the environment variables that hide jobs, or that would give a worker the memory
/// of an allocation in which the control node runs.
fn command(name: &str) -> Command {
    let mut command = program::command(Path::new(name));
    program::withhold(&mut command, &["SQUEUE_", "SCANCEL_", "SLURM_MEM_PER_"]);
    command
}

fn own_jobs() -> String {
    format!("--user={}", rustix::process::getuid().as_raw())
}

fn parse_job(line: &str) -> Option<(String, Status)> {
    let line = program::one_line(line);
    let mut words = line.splitn(4, ' ');
    let (name, id, state) = (words.next()?, words.next()?, words.next()?);
    let status = match state {
        "RUNNING" => Status::Running,
        "PREEMPTED" | "CANCELLED" => Status::Preempted,
        "COMPLETING" | "COMPLETED" | "FAILED" | "TIMEOUT" | "OUT_OF_MEMORY" | "NODE_FAIL" | "BOOT_FAIL"
        | "DEADLINE" => Status::Ended(format!("Slurm job {id} is {state}")),
        "PENDING" => Status::Pending(format!("Slurm job {id}: {}", words.next().unwrap_or(state))),
        _ => Status::Pending(format!("Slurm job {id}: {state}")),
    };
    Some((name.to_owned(), status))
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
        let status = |line| parse_job(line).unwrap().1;
        assert_eq!(
            status("a 7 PENDING Nodes are down"),
            Status::Pending("Slurm job 7: Nodes are down".to_owned())
        );
        assert!(matches!(status("a 7 A_NEW_STATE None"), Status::Pending(_)));
        assert!(matches!(status("a 7 TIMEOUT TimeLimit"), Status::Ended(_)));
        assert_eq!(status("a 7 PREEMPTED None"), Status::Preempted);
    }
}
