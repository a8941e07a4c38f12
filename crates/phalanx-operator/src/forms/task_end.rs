//! Waiting for a stopped or killed task to end.

use std::time::Duration;

use phalanx::{NodeId, TaskId};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Ending, Trouble, add, more, shown};
use crate::Calls;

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
