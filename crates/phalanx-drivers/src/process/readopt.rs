//! Resumes the kept programs of an earlier worker process and cleans up after the others.
//!
//! Only the supervisor is trusted: it holds a lock while it lives and responds on its socket. A process ID
//! proves nothing, because IDs are reused.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::{Kept, TaskContext};
use tokio::time::{sleep, timeout};

use super::beginning::{self, Beginning, Task};
use super::cgroup::Groups;
use super::checking::{Checks, Health};
use super::class::{Finished, Process, ProcessError, Run, Said};
use super::ending::finish;
use super::folders;
use super::handler::{Registered, Shared, panicked};
use super::orphans;
use super::policy::Policy;
use super::protocol::{Ended, Here};
use super::record::Record;
use super::running::Running;
use super::supervisor::Supervised;
use super::telling::Telling;

/// How long a supervisor may take to report its status. It responds immediately unless it is about to exit.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// How many times to poll for an unresponsive supervisor to exit.
const END_LOOKS_MAX: usize = 250;
const END_LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// How much of the output sent to the previous worker process is emitted again. Covers pipe buffers and
/// events that were in flight to a control node.
const TOLD_AGAIN_BYTES: u64 = 256 << 10;

/// Kills the processes, and removes the cgroups, that killed supervisors have left behind.
pub(super) fn clear_orphans(policy: &Policy) {
    let mut unsupervised = folders::all(&policy.logs).unwrap_or_default();
    unsupervised.retain(|(_, folder)| !folders::is_locked(folder));
    orphans::kill(unsupervised.iter().map(|(_, folder)| folder.as_path()));
    if let Some(parent) = &policy.parent {
        for (name, _) in &unsupervised {
            Groups::find(parent, name).clear();
        }
    }
}

/// Returns the tasks whose programs were kept, and registers them so that their directories are not evicted.
pub(super) fn kept(shared: &Shared) -> Vec<Kept<Process>> {
    let folders = folders::all(&shared.policy.logs).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot read the directory of program logs; kept programs cannot be resumed");
        Vec::new()
    });
    let mut tasks = shared.tasks();
    let mut kept = Vec::new();
    for (name, folder) in folders {
        if let Some(Record { task, on_disconnect, instance, run, .. }) = Record::read(&folder) {
            tasks.begin(&name);
            kept.push(Kept { id: task, on_disconnect, instance, task: run });
        }
    }
    kept
}

/// The state in which a kept program was found.
enum Found {
    Running(Box<Supervised>, Here),
    Ended(Ended),
    Gone(ProcessError),
}

/// Resumes a task whose program was kept.
pub(super) async fn go_on(
    shared: &Arc<Shared>,
    cx: &Arc<TaskContext<Process>>,
    mut run: Run,
) -> Result<Finished, ProcessError> {
    let name = folders::name(cx.id());
    let folder = shared.policy.logs.join(&name);
    let record = folder.clone();
    let record = cx.blocking(move || Record::read(&record)).await.map_err(|error| panicked(&error))?;
    let groups = record.map(|record| record.groups).unwrap_or_default();
    // Assume that the cgroups enforce every limit, so that a probe command that joins them is limited like
    // the program.
    let holds = !groups.is_empty();
    let groups = Groups { folders: groups, holds_memory: holds, holds_processes: holds, holds_cpu: holds };
    let live = shared.tasks().begin(&name);
    let registered = Registered { shared: shared.clone(), name, groups };
    let telling = Telling::new(cx, shared.per_second(&run), live);
    let finished = match find(cx, &folder).await {
        Found::Running(supervised, here) => {
            let from = here.told.saturating_sub(TOLD_AGAIN_BYTES);
            let is_to_die = !shared.policy.keeps;
            let found = beginning::Found { here, from, folder: folder.clone(), is_to_die };
            let checks = Checks::new(&registered, cx, health(cx, &mut run));
            hold(cx, &run, *supervised, found, telling, checks).await
        }
        Found::Ended(ended) => match tell_end(telling, &folder, &ended).await {
            Ok(()) => finish(cx, ended, run.must_succeed).await,
            Err(error) => Err(error),
        },
        Found::Gone(error) => Err(error),
    };
    close(cx, registered, &finished, Some(folder)).await;
    finished
}

/// Reconnects to a kept program's supervisor, or determines how the program ended.
async fn find(cx: &Arc<TaskContext<Process>>, folder: &Path) -> Found {
    let is_held = |folder: &Path| {
        let folder = folder.to_owned();
        // Treat a panic in the blocking work as "not locked".
        async move { cx.blocking(move || folders::is_locked(&folder)).await.unwrap_or(false) }
    };
    if !is_held(folder).await {
        // A supervisor that was starting when the previous process died has no lock yet. It must not start
        // the program now, and checks for this marker once it has the lock.
        folders::abandon(folder);
        if !is_held(folder).await {
            return ended(folder);
        }
        folders::unabandon(folder);
    }
    if let Ok(Ok((supervised, here))) = timeout(ANSWER_TIMEOUT, Supervised::find(folder, cx.clone())).await {
        return Found::Running(Box::new(supervised), here);
    }
    // The supervisor is exiting or unresponsive. In either case its program must not continue.
    folders::abandon(folder);
    for _ in 0..END_LOOKS_MAX {
        if !is_held(folder).await {
            return ended(folder);
        }
        sleep(END_LOOK_INTERVAL).await;
    }
    Found::Gone(ProcessError::SupervisorLost("it does not respond".to_owned()))
}

/// Determines how a program without a supervisor ended.
fn ended(folder: &Path) -> Found {
    match folders::read_end(folder) {
        Ok(Some(ended)) => Found::Ended(ended),
        Ok(None) => Found::Gone(match std::fs::read_to_string(folders::launch_error(folder)) {
            Ok(why) if !why.is_empty() => ProcessError::CannotStart(why),
            _ => ProcessError::SupervisorLost(
                "it exited without recording a status while the worker was down".to_owned(),
            ),
        }),
        Err(error) => Found::Gone(ProcessError::Disk(error.to_string())),
    }
}

/// Extracts a kept program's health check. The program keeps running even if another version wrote a check
/// that this one cannot decode.
fn health(cx: &TaskContext<Process>, run: &mut Run) -> Option<Health> {
    match run.take_health() {
        Ok(check) => check.map(|check| (check, run.clone())),
        Err(error) => {
            tracing::warn!(task = %cx.id(), %error, "cannot decode a kept program's health check; continuing without it");
            None
        }
    }
}

/// Resumes monitoring a kept program that is still running.
async fn hold(
    cx: &Arc<TaskContext<Process>>,
    run: &Run,
    supervised: Supervised,
    found: beginning::Found,
    telling: Telling<'_>,
    checks: Option<Checks>,
) -> Result<Finished, ProcessError> {
    let stdin_waiting = found.here.stdin_waiting.map(|waiting| waiting as usize);
    let has_terminal = run.terminal.is_some();
    let task = Task { stdin_waiting, has_terminal, must_succeed: run.must_succeed };
    cx.outlive_worker(true).await;
    if found.is_to_die {
        tracing::warn!(task = %cx.id(), "the policy no longer allows kept programs; killing this one");
    }
    Running::new(cx, supervised, &task, telling).checked(checks).run(Beginning::Kept(found)).await
}

/// Emits the remaining output of a program that exited while the worker was down.
async fn tell_end(mut telling: Telling<'_>, folder: &Path, ended: &Ended) -> Result<(), ProcessError> {
    let from = ended.told.saturating_sub(TOLD_AGAIN_BYTES);
    telling.emit(Said::Kept { pid: None, from }).await?;
    telling.catch_up(folder, from, ended.log_end()).await?;
    telling.skipped().await
}

/// Cleans up after a task. If the worker is shutting down, a kept program's record stays in place.
pub(super) async fn close(
    cx: &TaskContext<Process>,
    registered: Registered,
    ended: &Result<Finished, ProcessError>,
    kept: Option<PathBuf>,
) {
    let is_over = *ended != Err(ProcessError::ShuttingDown);
    let is_lost = matches!(ended, Err(ProcessError::SupervisorLost(_)));
    let work = move || {
        if let Some(folder) = kept.filter(|_| is_over) {
            Record::remove(&folder);
        }
        if is_lost {
            // Kill the processes that the lost supervisor left behind.
            orphans::kill([registered.shared.policy.logs.join(&registered.name).as_path()]);
            registered.groups.clear();
        }
        drop(registered);
    };
    // The work does not panic, and a panic would be of no use to a caller that waits for the task's result.
    let _ = cx.blocking(work).await;
}
