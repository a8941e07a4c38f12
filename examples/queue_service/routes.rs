//! The HTTP routes. They keep no state of their own, so any instance can answer any request.

use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::routing::{get, post};
use phalanx::batch::{Batch, BatchError, BatchErrorKind, BatchItem, ItemState};
use phalanx::{ClusterState, Control};

use super::report::{OldReport, Order, Report, ReportClass, progress_key};

type Reply = Result<String, (StatusCode, String)>;

pub(super) async fn router(control: &Control, is_current: bool) -> Result<Router, BatchError> {
    let state = control.state();
    let old = open::<OldReport>(control).await?;
    let app =
        report_routes(old.clone(), state.clone()).route("/ready", get(async move || ready(&state).await));
    if !is_current {
        return Ok(app.merge(order_route(old)));
    }

    let queue = open::<Report>(control).await?;
    Ok(app.merge(report_routes(queue.clone(), control.state())).merge(order_route(queue)))
}

/// Creates or attaches to the queue of a class version. A queue keeps its version, so each has its own.
async fn open<C: ReportClass>(control: &Control) -> Result<Batch<C>, BatchError> {
    let queue = control.batch::<C>([]).name(format!("reports-v{}", C::VERSION));
    queue.retries(3).timeout(Duration::from_secs(600)).open().await
}

fn order_route<C: ReportClass>(queue: Batch<C>) -> Router {
    let order = async move |Path(key): Path<String>, pages: String| -> Reply {
        let pages =
            pages.trim().parse().map_err(|_| (StatusCode::BAD_REQUEST, "send a number".to_owned()))?;

        // A client that repeats its request gets the same report.
        let item = queue.push(C::task(Order { pages })).key(key).await.map_err(failure)?;
        Ok(C::path(item.index()))
    };
    Router::new().route("/reports/{key}", post(order))
}

fn report_routes<C: ReportClass>(queue: Batch<C>, state: ClusterState) -> Router {
    let reader = queue.clone();
    let show =
        async move |Path(index): Path<u64>| describe(reader.item(index), &state).await.map_err(failure);
    let cancel =
        async move |Path(index): Path<u64>| match queue.item(index).cancel().await.map_err(failure)? {
            true => Ok("cancelled".to_owned()),
            false => Err((StatusCode::CONFLICT, "the report has already ended".to_owned())),
        };
    Router::new().route(&format!("/v{}/{{index}}", C::VERSION), get(show).delete(cancel))
}

async fn describe<C: ReportClass>(item: BatchItem<C>, state: &ClusterState) -> Result<String, BatchError> {
    Ok(match item.status().await? {
        ItemState::Running => match state.get(&progress_key(&C::path(item.index()))).await {
            Ok(Some(entry)) => format!("running: {}", String::from_utf8_lossy(&entry.value)),
            _ => "running".to_owned(),
        },
        ItemState::Succeeded | ItemState::Failed => match item.output().await? {
            Ok(report) => format!("done: {report}"),
            Err(error) => format!("failed: {error}"),
        },
        other => format!("{other:?}").to_lowercase(),
    })
}

/// Succeeds once every control node is in sync, so that another instance can be stopped.
async fn ready(state: &ClusterState) -> Reply {
    let status = state.status().await;
    if status.leader.is_some()
        && status.members.iter().all(|member| member.is_reachable && member.lag.is_some())
    {
        return Ok("ready".to_owned());
    }
    Err((StatusCode::SERVICE_UNAVAILABLE, "a control node is not in sync".to_owned()))
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failure(error: BatchError) -> (StatusCode, String) {
    let status = match error.kind() {
        BatchErrorKind::NotFound => StatusCode::NOT_FOUND,
        BatchErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, error.to_string())
}
