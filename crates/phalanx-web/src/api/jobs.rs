//! Routes that list jobs and describe one job.

use axum::response::Response;
use phalanx::JobName;
use phalanx_operator::JobLine;
use phalanx_operator::forms::{Trouble, ages, job as described, job_row, reason, reasons};
use serde_json::Value;

use super::watch::{LIMIT, limit};
use crate::request::ApiRequest;
use crate::response::{Rows, json_response, page};
use crate::route::{Parameter, Route, optional, required};

pub(super) const FILTER: [Parameter; 4] = [
    optional("status", "Only jobs in this state, such as placed"),
    optional("class", "Only jobs of this job class, such as process/1"),
    optional("after", "The pagination cursor: only jobs that sort after this name"),
    LIMIT,
];

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "jobs",
        "List the jobs of the cluster, sorted by name",
        &FILTER,
        r#"[{"name": "shop/web", "status": "placed", "running": 3, "desired": 3, "class": "process/1", "version": 1, "waits": null}]"#,
        |request| Box::pin(list(request)),
    ),
    Route::get(
        "job",
        "Get a job's spec, status and instances",
        &[required("name", "The name of the job")],
        r#"{"name": "shop/web", "status": "placed", "instances": []}"#,
        |request| Box::pin(describe(request)),
    ),
];

async fn list(request: ApiRequest) -> Result<Response, Trouble> {
    let rows = rows(&request).await?;
    Ok(page(&request.query, &body(&rows), &rows))
}

pub(super) fn body(rows: &Rows) -> Value {
    rows.rows.iter().map(|(_, row)| row.clone()).collect()
}

/// Returns the page of the job list that the request's query selects.
pub(super) async fn rows(request: &ApiRequest) -> Result<Rows, Trouble> {
    let query = &request.query;
    let (status, class) = (query.one::<String>("status")?, query.one::<String>("class")?);
    let (after, limit) = (query.one::<JobName>("after")?, limit(query)?);
    let mut client = request.client().await?;
    let mut jobs = client.jobs().await?;
    jobs.retain(|job| {
        status.as_ref().is_none_or(|status| *status == job.status)
            && class.as_ref().is_none_or(|class| *class == job.class)
    });
    let total = Some(jobs.len());
    jobs.retain(|job| after.as_ref().is_none_or(|after| job.name > *after));
    let more = jobs.len() > limit;
    jobs.truncate(limit);
    let waits = reasons(&mut client, &jobs).await?;
    let row = |job: &JobLine| (job.name.to_string(), job_row(job, waits.get(&job.name).map(String::as_str)));
    Ok(Rows { rows: jobs.iter().map(row).collect(), total, more, unreachable: Vec::new() })
}

async fn describe(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<JobName>("name")?;
    let (mut client, calls) = request.client_and_calls().await?;
    let details = client.job(name).await?;
    let waits = reason(&mut client, &details).await?;
    let ages = ages(&calls, &details.instances).await;
    Ok(json_response(&described(&details, &ages, waits.as_deref())))
}
