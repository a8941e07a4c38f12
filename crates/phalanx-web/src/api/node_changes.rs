//! What changes a node: whether it takes tasks, its labels, and its end.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use phalanx::{Labels, NodeId, Right};
use phalanx_operator::forms::leaving::{DrainKind, explain, form as progress_form};
use phalanx_operator::forms::{LabelChange, TimeSpan, Trouble, shown, word};
use serde_json::{Value, json};

use crate::answer::form;
use crate::asked::Asked;
use crate::departures::Order;
use crate::query::Query;
use crate::route::{Parameter, Route, needed, optional};

const NAME: Parameter = needed("name", "The node");

const PROGRESS: &str = r#"{"status": "standby", "tasks": 1, "told": 0, "blocking": [{"task": "worker-1/control-1@1a2b#7", "class": "process/1", "ends_in_ms": null}]}"#;

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "node/ready",
        Right::Admin,
        "Make a worker accept tasks again",
        &[NAME],
        r#"{"node": "worker-1", "status": "ready"}"#,
        |asked| Box::pin(turn(asked, true)),
    ),
    Route::post(
        "node/standby",
        Right::Admin,
        "Make a worker refuse new tasks; running tasks go on",
        &[NAME],
        r#"{"node": "worker-1", "status": "standby"}"#,
        |asked| Box::pin(turn(asked, false)),
    ),
    Route::post(
        "node/drain",
        Right::Admin,
        "Drain a worker: tasks of jobs and data move to other workers, all other tasks run to their end. It goes on when it is answered",
        &[
            NAME,
            optional("deadline", "The time that its tasks may run on: 10m by default"),
            optional("force", "true: stop the tasks that still run at the deadline"),
            optional("grace", "With force, the time that they have to stop: 30s by default"),
            optional("persist", "true: keep the worker drained across its restarts, until node/ready"),
        ],
        PROGRESS,
        |asked| Box::pin(drain(asked)),
    ),
    Route::post(
        "node/stop",
        Right::Admin,
        "Stop a worker and its tasks. It goes on when it is answered",
        &[NAME, optional("deadline", "The time that its tasks have to stop: 30s by default")],
        PROGRESS,
        |asked| Box::pin(stop(asked)),
    ),
    Route::get(
        "node/progress",
        "How far a worker is that is drained or stopped, and why tasks stay",
        &[NAME],
        r#"{"status": "standby", "tasks": 0, "told": 0, "blocking": [], "error": null}"#,
        |asked| Box::pin(progress(asked)),
    ),
    Route::post(
        "node/label",
        Right::Admin,
        "Change the labels of a node, for good or until it restarts",
        &[
            NAME,
            optional(
                "change",
                "NAME, KEY=VALUE or NAME;KEY=VALUE; to remove one, NAME- or NAME;KEY-. May come several times",
            ),
            optional("until_restart", "true: only until the node restarts"),
            optional("reset", "true: remove all labels that were set for good"),
        ],
        r#"{"node": "worker-1", "labels": "core;group=a"}"#,
        |asked| Box::pin(label(asked)),
    ),
    Route::post(
        "node/forget",
        Right::Admin,
        "Forget a worker that will not come back",
        &[NAME],
        r#"{"node": "worker-1", "forgotten": true}"#,
        |asked| Box::pin(forget(asked)),
    ),
];

fn duration(query: &Query, name: &str, usual: Duration) -> Result<Duration, Trouble> {
    Ok(query.one::<TimeSpan>(name)?.map_or(usual, Duration::from))
}

async fn turn(asked: Asked, takes_tasks: bool) -> Result<Response, Trouble> {
    let name = asked.query.must::<NodeId>("name")?;
    let worker = asked.client().await?.calls().await?.worker(&name);
    let status = if takes_tasks { worker.take_tasks().await? } else { worker.standby().await? };
    if takes_tasks {
        asked.shared.departures.end(&name);
    }
    Ok(form(&json!({"node": name.as_str(), "status": word(status)})))
}

async fn drain(asked: Asked) -> Result<Response, Trouble> {
    let query = &asked.query;
    let deadline = duration(query, "deadline", Duration::from_secs(600))?;
    let grace = duration(query, "grace", Duration::from_secs(30))?;
    let is_forced = query.one("force")?.unwrap_or(false);
    let persists = query.one("persist")?.unwrap_or(false);
    let kind = if persists { DrainKind::PersistRequested } else { DrainKind::UntilRestart };
    begin(&asked, Order::Drain { deadline, grace: is_forced.then_some(grace), kind }).await
}

async fn stop(asked: Asked) -> Result<Response, Trouble> {
    let deadline = duration(&asked.query, "deadline", Duration::from_secs(30))?;
    begin(&asked, Order::Stop { deadline }).await
}

async fn begin(asked: &Asked, order: Order) -> Result<Response, Trouble> {
    let name = asked.query.must::<NodeId>("name")?;
    Ok(form(&asked.shared.departures.begin(asked.client().await?, name, order).await?))
}

async fn progress(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<NodeId>("name")?;
    let (mut client, calls) = asked.both().await?;
    let worker = calls.worker(&name);
    let progress = worker.stop_progress().await?;
    let mut shown_progress = progress_form(&name, &progress);
    if progress.tasks > 0 {
        let staying = explain(&mut client, worker.tasks().await?).await?;
        let why: BTreeMap<String, String> =
            staying.into_iter().map(|task| (shown(&name, &task.task), task.why)).collect();
        for task in shown_progress["blocking"].as_array_mut().into_iter().flatten() {
            let known = task["task"].as_str().and_then(|task| why.get(task)).cloned();
            task["why"] = known.map_or(Value::Null, Value::from);
        }
    }
    shown_progress["error"] = asked.shared.departures.error(&name).map_or(Value::Null, Value::from);
    Ok(form(&shown_progress))
}

async fn label(asked: Asked) -> Result<Response, Trouble> {
    let query = &asked.query;
    let (name, changes) = (query.must::<NodeId>("name")?, query.all::<LabelChange>("change")?);
    let (mut client, calls) = asked.both().await?;
    if query.one("reset")?.unwrap_or(false) {
        client.set_labels(name.clone(), None).await?;
        return Ok(form(&json!({"node": name.as_str(), "reset": true})));
    }
    if changes.is_empty() {
        return Err(Trouble::usage("change is missing: add ?change=gpu, or ?reset=true"));
    }
    let worker = calls.worker(&name);
    let before = worker.labels().await?;
    let labels =
        changes.iter().try_fold(before, |labels, change| change.apply(labels)).map_err(Trouble::usage)?;
    if !query.one("until_restart")?.unwrap_or(false) {
        // A drain is no permanent label.
        let mut permanent = labels.clone();
        permanent.remove(Labels::DRAINING);
        client.set_labels(name.clone(), Some(permanent)).await?;
    }
    // The control node that hosts it does so too a moment later: now, so that the next question sees it.
    worker.set_labels(labels.clone()).await?;
    Ok(form(&json!({"node": name.as_str(), "labels": labels.to_string()})))
}

async fn forget(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<NodeId>("name")?;
    asked.client().await?.forget(name.clone()).await?;
    Ok(form(&json!({"node": name.as_str(), "forgotten": true})))
}
