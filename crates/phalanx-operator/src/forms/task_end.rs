//! Waiting for a stopped or killed task to end.

use std::time::Duration;

use phalanx::{NodeId, TaskId};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Ending, Trouble, add, more, shown};
use crate::Calls;

/// The interval between polls of a stopping task.
const PAUSE: Duration = Duration::from_millis(100);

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
    let until = Instant::now() + grace + MARGIN;
    loop {
        match calls.worker(node).task_details(task).await? {
            None => return Ok(None),
            Some(details) if details.state.has_ended() => {
                return Ok(more(&calls.worker(node), &details).await.1);
            }
            Some(_) => {}
        }
        if Instant::now() >= until {
            let name = shown(node, task);
            return Err(Trouble::failed(format!(
                "{name} has not ended: kill it with `phalanx task kill {name}`"
            )));
        }
        sleep(PAUSE).await;
    }
}

/// Returns the JSON view of a finished task's exit status.
#[must_use]
pub fn ended_form(node: &NodeId, task: &TaskId, ending: Option<&Ending>) -> Value {
    let unknown = "the task has ended, but its worker has no record of how";
    let end = ending.map_or(unknown, |ending| &ending.words);
    let mut form = json!({"task": shown(node, task), "state": ending.map(|ending| ending.state), "end": end});
    add(&mut form, Ending::exit_form(ending));
    form
}
