//! The JSON view of a task's details.

use std::time::Duration;

use phalanx::{NodeId, TaskDetails, TaskEnding, TaskId, WorkerHandle};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::exit_status::Ending;
use super::task_name::shown;
use super::{Trouble, add, class};
use crate::Calls;

/// Queries the worker for a task's command line and exit status, as far as it can report them.
pub async fn more(worker: &WorkerHandle, details: &TaskDetails) -> (Vec<String>, Option<Ending>) {
    // Ignore errors, so that the details already fetched are still shown.
    let note = worker.task_note(&details.task).await.unwrap_or_default();
    let (program, reported) = note.map(|note| (note.program, note.ending)).unwrap_or_default();
    let status = match (reported, &details.end) {
        (Some(reported), _) => Some(reported.into()),
        (None, None) => None,
        // A worker of version 0.1.1 reports only the program's exit, and one of version 0.1.0 not even that.
        (None, Some(end)) => Some(match worker.task_exit(&details.task).await.unwrap_or_default() {
            Some(exit) => TaskEnding::new(end, Some(exit), None).into(),
            None => Ending::told(&details.class.name, end.state(), &end.to_string()),
        }),
    };
    (program, status)
}

/// Returns a task's state as a keyword. The state comes from the exit status if there is one, and otherwise
/// from `details`.
pub fn state(details: &TaskDetails, status: Option<&Ending>) -> &'static str {
    status.map_or(details.state.as_str(), |status| status.state)
}

/// Returns the JSON view of a task's details, command line and exit status.
pub fn task(node: &NodeId, details: &TaskDetails, program: &[String], status: Option<&Ending>) -> Value {
    let mut view = json!({
        "task": shown(node, &details.task),
        "node": node.as_str(),
        "class": class(&details.class),
        "program": program,
        "state": state(details, status),
        "instance": details.instance.as_ref().map(ToString::to_string),
        "running_ms": details.running_ms,
        "ended_ms_ago": details.ended_ms_ago,
        "end": status.map(|status| &status.words),
        "log": details.log,
    });
    add(&mut view, Ending::exit_form(status));
    view
}

// Waiting for a stopped or killed task to end.

/// The interval between polls of a stopping task.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for a task beyond its grace period.
const MARGIN: Duration = Duration::from_secs(10);

/// Waits until a task has ended, and returns its exit status, or `None` if its worker has no record of it.
///
/// # Errors
/// Fails if the worker does not respond, or if the task still runs ten seconds after its grace period.
pub async fn until_ended(
    calls: &Calls,
    node: &NodeId,
    task: &TaskId,
    grace: Duration,
) -> Result<Option<Ending>, Trouble> {
    let deadline = Instant::now() + grace + MARGIN;
    loop {
        match calls.worker(node).task_details(task).await? {
            None => return Ok(None),
            Some(details) if details.state.has_ended() => {
                return Ok(more(&calls.worker(node), &details).await.1);
            }
            Some(_) => {}
        }
        if Instant::now() >= deadline {
            let name = shown(node, task);
            return Err(Trouble::failed(format!(
                "{name} has not ended: kill it with `phalanx task kill {name}`"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the JSON view of a finished task's exit status.
#[must_use]
pub fn ended_form(node: &NodeId, task: &TaskId, status: Option<&Ending>) -> Value {
    let unknown = "the task has ended, but its worker has no record of how";
    let end = status.map_or(unknown, |status| &status.words);
    let mut view = json!({"task": shown(node, task), "state": status.map(|status| status.state), "end": end});
    add(&mut view, Ending::exit_form(status));
    view
}
