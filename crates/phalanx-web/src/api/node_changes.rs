//! Routes that change a node: its status, its labels, and draining or stopping it.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use phalanx::{Labels, NodeId, OperatorRole};
use phalanx_operator::forms::leaving::{DrainKind, explain, form as progress_form};
use phalanx_operator::forms::{LabelChange, TimeSpan, Trouble, shown, word};
use serde_json::{Value, json};

use crate::drains::Operation;
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Parameter, Route, optional, required};

const NAME: Parameter = required("name", "The name of the node");

const PROGRESS: &str = r#"{"status": "standby", "tasks": 1, "told": 0, "blocking": [{"task": "worker-1/control-1@1a2b#7", "class": "process/1", "ends_in_ms": null}]}"#;

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "node/ready",
        OperatorRole::Admin,
        "Make a worker accept tasks again",
        &[NAME],
        r#"{"node": "worker-1", "status": "ready"}"#,
        |request| Box::pin(set_accepting(request, true)),
    ),
    Route::post(
        "node/standby",
        OperatorRole::Admin,
        "Make a worker refuse new tasks. Running tasks continue",
        &[NAME],
        r#"{"node": "worker-1", "status": "standby"}"#,
        |request| Box::pin(set_accepting(request, false)),
    ),
    Route::post(
        "node/drain",
        OperatorRole::Admin,
        "Start draining a worker: job tasks and replicas move to other workers, and other tasks run to \
         completion. The drain continues after the response",
        &[
            NAME,
            optional("deadline", "How long the worker's tasks may keep running. Defaults to 10m"),
            optional("force", "Set to true to stop the tasks that are still running at the deadline"),
            optional("grace", "With force, the grace period for stopping the tasks. Defaults to 30s"),
            optional(
                "persist",
                "Set to true to keep the worker drained across restarts, until node/ready is called",
            ),
        ],
        PROGRESS,
        |request| Box::pin(drain(request)),
    ),
    Route::post(
        "node/stop",
        OperatorRole::Admin,
        "Start stopping a worker and its tasks. The operation continues after the response",
        &[NAME, optional("deadline", "The grace period for stopping the worker's tasks. Defaults to 30s")],
        PROGRESS,
        |request| Box::pin(stop(request)),
    ),
    Route::get(
        "node/progress",
        "Get the progress of a draining or stopping worker, and why its remaining tasks have not moved",
        &[NAME],
        r#"{"status": "standby", "tasks": 0, "told": 0, "blocking": [], "error": null}"#,
        |request| Box::pin(progress(request)),
    ),
    Route::post(
        "node/label",
        OperatorRole::Admin,
        "Change a node's labels, permanently or until it restarts",
        &[
            NAME,
            optional(
                "change",
                "NAME, KEY=VALUE or NAME;KEY=VALUE to set a label, and NAME- or NAME;KEY- to remove \
                 one. Can be repeated",
            ),
            optional("until_restart", "Set to true to keep the change only until the node restarts"),
            optional("reset", "Set to true to remove all permanent label changes"),
        ],
        r#"{"node": "worker-1", "labels": "core;group=a"}"#,
        |request| Box::pin(label(request)),
    ),
    Route::post(
        "node/forget",
        OperatorRole::Admin,
        "Forget a disconnected worker that will not return",
        &[NAME],
        r#"{"node": "worker-1", "forgotten": true}"#,
        |request| Box::pin(forget(request)),
    ),
];

fn duration(query: &Query, name: &str, default: Duration) -> Result<Duration, Trouble> {
    Ok(query.one::<TimeSpan>(name)?.map_or(default, Duration::from))
}

async fn set_accepting(request: ApiRequest, accepts_tasks: bool) -> Result<Response, Trouble> {
    let name = request.query.required::<NodeId>("name")?;
    let worker = request.client().await?.calls().await?.worker(&name);
    let status = if accepts_tasks { worker.take_tasks().await? } else { worker.standby().await? };
    if accepts_tasks {
        request.shared.drains.cancel(&name);
    }
    Ok(json_response(&json!({"node": name.as_str(), "status": word(status)})))
}

async fn drain(request: ApiRequest) -> Result<Response, Trouble> {
    let query = &request.query;
    let deadline = duration(query, "deadline", Duration::from_secs(600))?;
    let grace = duration(query, "grace", Duration::from_secs(30))?;
    let is_forced = query.one("force")?.unwrap_or(false);
    let persists = query.one("persist")?.unwrap_or(false);
    let kind = if persists { DrainKind::PersistRequested } else { DrainKind::UntilRestart };
    begin(&request, Operation::Drain { deadline, grace: is_forced.then_some(grace), kind }).await
}

async fn stop(request: ApiRequest) -> Result<Response, Trouble> {
    let deadline = duration(&request.query, "deadline", Duration::from_secs(30))?;
    begin(&request, Operation::Stop { deadline }).await
}

async fn begin(request: &ApiRequest, order: Operation) -> Result<Response, Trouble> {
    let name = request.query.required::<NodeId>("name")?;
    Ok(json_response(&request.shared.drains.begin(request.client().await?, name, order).await?))
}

async fn progress(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<NodeId>("name")?;
    let (mut client, calls) = request.client_and_calls().await?;
    let worker = calls.worker(&name);
    let progress = worker.stop_progress().await?;
    let mut view = progress_form(&name, &progress);
    if progress.tasks > 0 {
        let remaining = explain(&mut client, worker.tasks().await?).await?;
        let why: BTreeMap<String, String> =
            remaining.into_iter().map(|task| (shown(&name, &task.task), task.why)).collect();
        for task in view["blocking"].as_array_mut().into_iter().flatten() {
            let known = task["task"].as_str().and_then(|task| why.get(task)).cloned();
            task["why"] = known.map_or(Value::Null, Value::from);
        }
    }
    view["error"] = request.shared.drains.error(&name).map_or(Value::Null, Value::from);
    Ok(json_response(&view))
}

async fn label(request: ApiRequest) -> Result<Response, Trouble> {
    let query = &request.query;
    let (name, changes) = (query.required::<NodeId>("name")?, query.all::<LabelChange>("change")?);
    let (mut client, calls) = request.client_and_calls().await?;
    if query.one("reset")?.unwrap_or(false) {
        client.set_labels(name.clone(), None).await?;
        return Ok(json_response(&json!({"node": name.as_str(), "reset": true})));
    }
    if changes.is_empty() {
        return Err(Trouble::usage("the parameter change is missing: add ?change=gpu, or ?reset=true"));
    }
    let worker = calls.worker(&name);
    let before = worker.labels().await?;
    let labels =
        changes.iter().try_fold(before, |labels, change| change.apply(labels)).map_err(Trouble::usage)?;
    if !query.one("until_restart")?.unwrap_or(false) {
        // The draining label must not become permanent.
        let mut permanent = labels.clone();
        permanent.remove(Labels::DRAINING);
        client.set_labels(name.clone(), Some(permanent)).await?;
    }
    // The worker's owner also applies the labels shortly. Setting them now makes the next request see them.
    worker.set_labels(labels.clone()).await?;
    Ok(json_response(&json!({"node": name.as_str(), "labels": labels.to_string()})))
}

async fn forget(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<NodeId>("name")?;
    request.client().await?.forget(name.clone()).await?;
    Ok(json_response(&json!({"node": name.as_str(), "forgotten": true})))
}
