//! Resumes the kept programs of an earlier worker process and cleans up after the others.
//!
//! Only the supervisor is evidence that a program is still running: it holds a lock while it lives and
//! responds on its socket. A process ID proves nothing, because IDs are reused.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{Kept, TaskContext};
use tokio::time::{sleep, timeout};

use super::cgroup::Cgroups;
use super::emitter::EventEmitter;
use super::exit::finish;
use super::handler::{Registered, Shared, panicked};
use super::health_check::{Health, HealthChecker};
use super::monitor::Monitor;
use super::monitor::{self, TaskSettings, TaskStart};
use super::orphans;
use super::policy::Policy;
use super::protocol::{Ended, SupervisorStatus};
use super::record::Record;
use super::supervisor::SupervisorHandle;
use super::task_dir;
use crate::process::class::{Finished, Process, ProcessError, Run, Said};
use crate::secrets::{self, SecretStore};

/// How long a supervisor may take to report its status. It responds immediately unless it is about to exit.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// How many times to poll for an unresponsive supervisor to exit.
const EXIT_POLLS_MAX: usize = 250;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// After a worker restart, this many bytes of a program's output are emitted again although the previous
/// worker process was already sent them. They may have been lost in pipe buffers, or in events that were in
/// flight to a control node.
const REPLAY_BYTES: u64 = 256 << 10;

/// Kills the processes, and removes the cgroups and secret files, that killed supervisors have left behind.
pub(super) fn clear_orphans(policy: &Policy) {
    let tasks = task_dir::all(&policy.logs).unwrap_or_default().into_iter();
    let (running, unsupervised): (Vec<_>, Vec<_>) =
        tasks.partition(|(_, directory)| task_dir::is_locked(directory));
    SecretStore::new(&policy.logs).clear(&running.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>());
    orphans::kill(unsupervised.iter().map(|(_, directory)| directory.as_path()));
    if let Some(parent) = &policy.parent {
        for (name, _) in &unsupervised {
            Cgroups::find(parent, name).clear();
        }
    }
}

/// Returns the tasks whose programs were set to outlive the previous worker process. Registers those tasks,
/// so that their directories are not evicted.
pub(super) fn kept(shared: &Shared) -> Vec<Kept<Process>> {
    let directories = task_dir::all(&shared.policy.logs).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the directory of program logs; programs that outlived the previous worker \
             process cannot be resumed");
        Vec::new()
    });
    let mut tasks = shared.tasks();
    let mut kept = Vec::new();
    for (name, directory) in directories {
        if let Some(Record { task, on_disconnect, instance, run, .. }) = Record::read(&directory) {
            tasks.begin(&name);
            kept.push(Kept { id: task, on_disconnect, instance, task: run });
        }
    }
    kept
}

/// The state in which a restarted worker finds a program that was set to outlive the previous worker process.
enum KeptState {
    Running(Box<SupervisorHandle>, SupervisorStatus),
    Ended(Ended),
    Gone(ProcessError),
}

/// Resumes a task whose program outlived the previous worker process.
pub(super) async fn resume(
    shared: &Arc<Shared>,
    cx: &Arc<TaskContext<Process>>,
    mut run: Run,
) -> Result<Finished, ProcessError> {
    let name = task_dir::name(cx.id());
    let directory = shared.policy.logs.join(&name);
    let record = directory.clone();
    let record = cx.blocking(move || Record::read(&record)).await.map_err(|error| panicked(&error))?;
    let groups = record.map(|record| record.groups).unwrap_or_default();
    // Assume that the cgroups enforce every limit, so that a probe command that joins them is limited like
    // the program.
    let has_cgroups = !groups.is_empty();
    let groups = Cgroups {
        directories: groups,
        limits_memory: has_cgroups,
        limits_processes: has_cgroups,
        limits_cpu: has_cgroups,
    };
    let live = shared.tasks().begin(&name);
    let registered = Registered { shared: shared.clone(), name, groups };
    let emitter = EventEmitter::new(cx, shared.event_rate_limit(&run), live);
    let finished = match find(cx, &directory).await {
        KeptState::Running(supervised, status) => {
            let from = status.sent.saturating_sub(REPLAY_BYTES);
            let must_kill = !shared.policy.keeps;
            let found = monitor::KeptProgram { status, from, directory: directory.clone(), must_kill };
            let checks = HealthChecker::new(&registered, cx, health(cx, &mut run));
            monitor_kept(cx, &run, *supervised, found, emitter, checks).await
        }
        KeptState::Ended(ended) => match emit_remaining_output(emitter, &directory, &ended).await {
            Ok(()) => finish(cx, ended, run.must_succeed).await,
            Err(error) => Err(error),
        },
        KeptState::Gone(error) => Err(error),
    };
    close(cx, registered, &finished, Some(directory)).await;
    finished
}

/// Reconnects to the supervisor of a program that was set to outlive the agent. If the program is no longer
/// running, determines how it ended.
async fn find(cx: &Arc<TaskContext<Process>>, directory: &Path) -> KeptState {
    let is_supervised = |directory: &Path| {
        let directory = directory.to_owned();
        async move { cx.blocking(move || task_dir::is_locked(&directory)).await.unwrap_or(true) }
    };
    if !is_supervised(directory).await {
        // A supervisor that was still starting when the previous worker process died has no lock yet. Mark
        // the task as abandoned, so that such a supervisor does not start the program: it checks for the
        // marker once it has the lock.
        task_dir::abandon(directory);
        if !is_supervised(directory).await {
            return ended(directory);
        }
        task_dir::unabandon(directory);
    }
    if let Ok(Ok((supervised, status))) =
        timeout(STATUS_TIMEOUT, SupervisorHandle::reconnect(directory, cx.clone())).await
    {
        return KeptState::Running(Box::new(supervised), status);
    }
    // The supervisor is exiting or unresponsive. In either case its program must not continue.
    task_dir::abandon(directory);
    for _ in 0..EXIT_POLLS_MAX {
        if !is_supervised(directory).await {
            return ended(directory);
        }
        sleep(EXIT_POLL_INTERVAL).await;
    }
    KeptState::Gone(ProcessError::SupervisorLost("it does not respond".to_owned()))
}

/// Determines how a program ended when its supervisor process is gone, from the files in the task's
/// directory.
fn ended(directory: &Path) -> KeptState {
    match task_dir::read_end(directory) {
        Ok(Some(ended)) => KeptState::Ended(ended),
        Ok(None) => KeptState::Gone(match std::fs::read_to_string(task_dir::launch_error(directory)) {
            Ok(why) if !why.is_empty() => ProcessError::CannotStart(why),
            _ => ProcessError::SupervisorLost(
                "it exited without recording a status while the worker was down".to_owned(),
            ),
        }),
        Err(error) => KeptState::Gone(ProcessError::Disk(error.to_string())),
    }
}

/// Extracts the health check of a program that has outlived the previous agent process. If another version
/// wrote a check that this version cannot decode, returns `None`, and the program keeps running without a
/// check.
fn health(cx: &TaskContext<Process>, run: &mut Run) -> Option<Health> {
    match run.take_options(cx.extensions()) {
        Ok(options) => options.health.map(|check| (check, run.clone())),
        Err(error) => {
            tracing::warn!(task = %cx.id(), %error, "cannot decode the health check of a program that outlived the previous worker process; \
                 continuing without the check");
            None
        }
    }
}

/// Resumes monitoring a program that outlived the previous worker process and is still running.
async fn monitor_kept(
    cx: &Arc<TaskContext<Process>>,
    run: &Run,
    supervised: SupervisorHandle,
    found: monitor::KeptProgram,
    emitter: EventEmitter<'_>,
    checks: Option<HealthChecker>,
) -> Result<Finished, ProcessError> {
    let stdin_waiting = found.status.stdin_waiting.map(|waiting| waiting as usize);
    let has_terminal = run.terminal.is_some();
    let task = TaskSettings { stdin_waiting, has_terminal, must_succeed: run.must_succeed };
    cx.outlive_worker(true).await;
    if found.must_kill {
        tracing::warn!(task = %cx.id(), "the policy no longer allows kept programs; killing this one");
    }
    Monitor::new(cx, supervised, &task, emitter).with_health_check(checks).run(TaskStart::Kept(found)).await
}

/// Emits the remaining output of a program that exited while the worker was down.
async fn emit_remaining_output(
    mut emitter: EventEmitter<'_>,
    directory: &Path,
    ended: &Ended,
) -> Result<(), ProcessError> {
    let from = ended.sent.saturating_sub(REPLAY_BYTES);
    emitter.emit(Said::Kept { pid: None, from }).await?;
    emitter.catch_up(directory, from, ended.log_end()).await?;
    emitter.emit_skipped().await
}

/// Cleans up after a task. If the worker is shutting down and the program outlives it, the program's record
/// stays on disk.
pub(super) async fn close(
    cx: &TaskContext<Process>,
    registered: Registered,
    ended: &Result<Finished, ProcessError>,
    kept: Option<PathBuf>,
) {
    let is_over = *ended != Err(ProcessError::ShuttingDown);
    let is_lost = matches!(ended, Err(ProcessError::SupervisorLost(_)));
    let work = move || {
        if let Some(directory) = kept.filter(|_| is_over) {
            Record::remove(&directory);
            secrets::remove_for(&directory);
        }
        if is_lost {
            // Kill the processes that the lost supervisor left behind.
            orphans::kill([registered.shared.policy.logs.join(&registered.name).as_path()]);
            registered.groups.clear();
        }
        drop(registered);
    };
    // Ignore the result. It is an error only if the cleanup panics, which is of no use to a caller that waits
    // for the task's result.
    let _ = cx.blocking(work).await;
}
