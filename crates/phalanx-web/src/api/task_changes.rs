//! Routes that stop, kill or signal a task.

use std::time::Duration;

use axum::response::Response;
use phalanx::{NodeId, OperatorRole, TaskId};
use phalanx_operator::Calls;
use phalanx_operator::forms::{TaskName, TimeSpan, Trouble, ended_form, find, until_ended};

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Parameter, Route, optional, required};

const TASK: Parameter = required("task", "The task's full name, a prefix of it, or the number after its #");

const ENDED: &str = r#"{"task": "worker-1/control-1@1a2b#7", "state": "killed", "end": "it was stopped"}"#;

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "task/stop",
        OperatorRole::Run,
        "Stop a task, and kill it after the grace period. Responds when the task has ended",
        &[TASK, optional("grace", "The grace period before the task is killed. Defaults to 10s")],
        ENDED,
        |request| Box::pin(stop(request)),
    ),
    Route::post(
        "task/kill",
        OperatorRole::Run,
        "Kill a task. Responds when the task has ended",
        &[TASK],
        ENDED,
        |request| Box::pin(kill(request)),
    ),
    #[cfg(feature = "process")]
    Route::post(
        "task/signal",
        OperatorRole::Run,
        "Send a signal to a task's program",
        &[
            TASK,
            required(
                "signal",
                "The signal's name or number. It is sent to the program's whole process group",
            ),
        ],
        r#"{"task": "worker-1/control-1@1a2b#7"}"#,
        |request| Box::pin(signal(request)),
    ),
];

async fn resolve_task(request: &ApiRequest) -> Result<(Calls, NodeId, TaskId), Trouble> {
    let name = request.query.required::<TaskName>("task")?;
    let (mut client, calls) = request.client_and_calls().await?;
    let (node, task) = find(&mut client, &calls, &name).await?;
    Ok((calls, node, task))
}

async fn stop(request: ApiRequest) -> Result<Response, Trouble> {
    let grace = request.query.one::<TimeSpan>("grace")?;
    let grace = grace.map_or(Duration::from_secs(10), Duration::from);
    let (calls, node, task) = resolve_task(&request).await?;
    calls.worker(&node).stop_task(&task, grace).await?;
    let exit_status = until_ended(&calls, &node, &task, grace).await?;
    Ok(json_response(&ended_form(&node, &task, exit_status.as_ref())))
}

async fn kill(request: ApiRequest) -> Result<Response, Trouble> {
    let (calls, node, task) = resolve_task(&request).await?;
    calls.worker(&node).kill_task(&task).await?;
    let exit_status = until_ended(&calls, &node, &task, Duration::ZERO).await?;
    Ok(json_response(&ended_form(&node, &task, exit_status.as_ref())))
}

#[cfg(feature = "process")]
async fn signal(request: ApiRequest) -> Result<Response, Trouble> {
    use phalanx_drivers::process::{Process, Program};
    use phalanx_operator::forms::{shown, signal_number};

    let signal = request.query.required::<String>("signal")?;
    let signal = signal_number(&signal).map_err(|error| Trouble::usage(format!("signal: {error}")))?;
    let (calls, node, task) = resolve_task(&request).await?;
    let worker = calls.worker(&node);
    let handle = worker.task::<Process>(&task).await?;
    let sent = Program::of(&worker, handle).signal(signal).await;
    sent.map_err(|error| Trouble::of_call(&error, ToString::to_string))?;
    Ok(json_response(&serde_json::json!({"task": shown(&node, &task)})))
}
