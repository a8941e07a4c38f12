//! Routes that create, change and remove jobs.

use axum::response::Response;
use phalanx::{Count, JobName, JobSpec, OperatorRole};
use phalanx_operator::forms::{Trouble, job_of};
use serde_json::json;

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Parameter, Route, Verb, required};

const NAME: Parameter = required("name", "The name of the job");

/// The maximum size of a job file. A larger job would be rejected anyway.
const FILE_BYTES_MAX: usize = 64 << 10;

const APPLIED: &str = r#"{"name": "shop/web", "version": 2, "task_version": 1}"#;

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "job/scale",
        OperatorRole::Run,
        "Change the number of instances of a job",
        &[NAME, required("to", "The new number of instances")],
        APPLIED,
        |request| Box::pin(scale(request)),
    ),
    Route::post(
        "job/stop",
        OperatorRole::Run,
        "Stop a job's tasks, but keep the job",
        &[NAME],
        APPLIED,
        |request| Box::pin(stop(request)),
    ),
    Route::post(
        "job/start",
        OperatorRole::Run,
        "Start a stopped job, or retry its failed instances and resume a paused update",
        &[NAME],
        APPLIED,
        |request| Box::pin(start(request)),
    ),
    Route::post(
        "job/restart",
        OperatorRole::Run,
        "Run every instance of a job again, as a rolling update",
        &[NAME],
        APPLIED,
        |request| Box::pin(restart(request)),
    ),
    Route::post(
        "job",
        OperatorRole::Run,
        "Create or update a job. The request body is a job file, as for `phalanx job apply`",
        &[],
        APPLIED,
        |request| Box::pin(apply(request)),
    )
    .with_body(Verb::Put, FILE_BYTES_MAX),
    Route::post(
        "job",
        OperatorRole::Run,
        "Stop a job's tasks and remove the job",
        &[NAME],
        r#"{"name": "shop/web", "gone": false}"#,
        |request| Box::pin(remove(request)),
    )
    .with_body(Verb::Delete, 0),
];

async fn apply(request: ApiRequest) -> Result<Response, Trouble> {
    let text =
        std::str::from_utf8(&request.body).map_err(|_| Trouble::usage("the job file is not valid UTF-8"))?;
    let table = text.parse().map_err(|error: toml::de::Error| Trouble::usage(error.message()))?;
    let spec = job_of(table).map_err(|errors| Trouble::usage(errors.join("\n")))?;
    Ok(applied(&request.client().await?.apply_job(spec).await?))
}

fn applied(spec: &JobSpec) -> Response {
    json_response(
        &json!({"name": spec.name.as_str(), "version": spec.version, "task_version": spec.task_version}),
    )
}

/// Reads a job's spec, modifies it and applies it. This may overwrite a concurrent change by another
/// operator.
async fn change(
    request: &ApiRequest,
    change: impl FnOnce(&mut JobSpec) -> Result<(), Trouble>,
) -> Result<Response, Trouble> {
    let mut client = request.client().await?;
    let mut spec = client.job(request.query.required::<JobName>("name")?).await?.spec;
    change(&mut spec)?;
    Ok(applied(&client.apply_job(spec).await?))
}

async fn scale(request: ApiRequest) -> Result<Response, Trouble> {
    let to = request.query.required::<u32>("to")?;
    let scale = |spec: &mut JobSpec| {
        if spec.count == Count::PerNode {
            let name = &spec.name;
            return Err(Trouble::failed(format!(
                "cannot scale {name}, because it is a per-node job: apply it with a numeric count instead"
            )));
        }
        spec.count = Count::Exactly(to);
        Ok(())
    };
    change(&request, scale).await
}

async fn stop(request: ApiRequest) -> Result<Response, Trouble> {
    let stop = |spec: &mut JobSpec| {
        spec.stopped = true;
        Ok(())
    };
    change(&request, stop).await
}

async fn start(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<JobName>("name")?;
    Ok(applied(&request.client().await?.start_job(name).await?))
}

async fn restart(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<JobName>("name")?;
    Ok(applied(&request.client().await?.restart_job(name).await?))
}

async fn remove(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<JobName>("name")?;
    request.client().await?.remove_job(name.clone()).await?;
    Ok(json_response(&json!({"name": name.as_str(), "gone": false})))
}
