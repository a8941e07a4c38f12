//! Routes that stop, kill or signal a task.

use std::time::Duration;

use axum::response::Response;
use phalanx::{NodeId, Right, TaskId};
use phalanx_operator::Calls;
use phalanx_operator::forms::{TaskName, TimeSpan, Trouble, ended_form, find, until_ended};

use crate::answer::form;
use crate::asked::Asked;
use crate::route::{Parameter, Route, needed, optional};

const TASK: Parameter = needed("task", "The task's full name, a prefix of it, or the number after its #");

const ENDED: &str = r#"{"task": "worker-1/control-1@1a2b#7", "state": "killed", "end": "it was stopped"}"#;

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "task/stop",
        Right::Run,
        "Stop a task, and kill it after the grace period. Responds when the task has ended",
        &[TASK, optional("grace", "The grace period before the task is killed. Defaults to 10s")],
        ENDED,
        |asked| Box::pin(stop(asked)),
    ),
    Route::post(
        "task/kill",
        Right::Run,
        "Kill a task. Responds when the task has ended",
        &[TASK],
        ENDED,
        |asked| Box::pin(kill(asked)),
    ),
    #[cfg(feature = "process")]
    Route::post(
        "task/signal",
        Right::Run,
        "Send a signal to a task's program",
        &[
            TASK,
            needed("signal", "The signal's name or number. It is sent to the program's whole process group"),
        ],
        r#"{"task": "worker-1/control-1@1a2b#7"}"#,
        |asked| Box::pin(signal(asked)),
    ),
];

async fn meant(asked: &Asked) -> Result<(Calls, NodeId, TaskId), Trouble> {
    let name = asked.query.must::<TaskName>("task")?;
    let (mut client, calls) = asked.both().await?;
    let (node, task) = find(&mut client, &calls, &name).await?;
    Ok((calls, node, task))
}

async fn stop(asked: Asked) -> Result<Response, Trouble> {
    let grace = asked.query.one::<TimeSpan>("grace")?;
    let grace = grace.map_or(Duration::from_secs(10), Duration::from);
    let (calls, node, task) = meant(&asked).await?;
    calls.worker(&node).stop_task(&task, grace).await?;
    let ending = until_ended(&calls, &node, &task, grace).await?;
    Ok(form(&ended_form(&node, &task, ending.as_ref())))
}

async fn kill(asked: Asked) -> Result<Response, Trouble> {
    let (calls, node, task) = meant(&asked).await?;
    calls.worker(&node).kill_task(&task).await?;
    let ending = until_ended(&calls, &node, &task, Duration::ZERO).await?;
    Ok(form(&ended_form(&node, &task, ending.as_ref())))
}

#[cfg(feature = "process")]
async fn signal(asked: Asked) -> Result<Response, Trouble> {
    use phalanx_drivers::process::{Process, Program};
    use phalanx_operator::forms::{shown, signal_number};

    let signal = asked.query.must::<String>("signal")?;
    let signal = signal_number(&signal).map_err(|error| Trouble::usage(format!("signal: {error}")))?;
    let (calls, node, task) = meant(&asked).await?;
    let worker = calls.worker(&node);
    let handle = worker.task::<Process>(&task).await?;
    let sent = Program::of(&worker, handle).signal(signal).await;
    sent.map_err(|error| Trouble::of_call(&error, ToString::to_string))?;
    Ok(form(&serde_json::json!({"task": shown(&node, &task)})))
}
