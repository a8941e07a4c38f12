//! Routes that create, change and remove jobs.

use axum::response::Response;
use phalanx::{Count, JobName, JobSpec, Right};
use phalanx_operator::forms::{Trouble, job_of};
use serde_json::json;

use crate::answer::form;
use crate::asked::Asked;
use crate::route::{Parameter, Route, Verb, needed};

const NAME: Parameter = needed("name", "The name of the job");

/// The maximum size of a job file. A larger job would be rejected anyway.
const FILE_BYTES_MAX: usize = 64 << 10;

const APPLIED: &str = r#"{"name": "shop/web", "version": 2, "task_version": 1}"#;

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "job/scale",
        Right::Run,
        "Change the number of instances of a job",
        &[NAME, needed("to", "The new number of instances")],
        APPLIED,
        |asked| Box::pin(scale(asked)),
    ),
    Route::post("job/stop", Right::Run, "Stop a job's tasks, but keep the job", &[NAME], APPLIED, |asked| {
        Box::pin(stop(asked))
    }),
    Route::post(
        "job/start",
        Right::Run,
        "Start a stopped job, or retry its failed instances and resume a paused update",
        &[NAME],
        APPLIED,
        |asked| Box::pin(start(asked)),
    ),
    Route::post(
        "job/restart",
        Right::Run,
        "Run every instance of a job again, as a rolling update",
        &[NAME],
        APPLIED,
        |asked| Box::pin(restart(asked)),
    ),
    Route::post(
        "job",
        Right::Run,
        "Create or update a job. The request body is a job file, as for `phalanx job apply`",
        &[],
        APPLIED,
        |asked| Box::pin(apply(asked)),
    )
    .with_body(Verb::Put, FILE_BYTES_MAX),
    Route::post(
        "job",
        Right::Run,
        "Stop a job's tasks and remove the job",
        &[NAME],
        r#"{"name": "shop/web", "gone": false}"#,
        |asked| Box::pin(remove(asked)),
    )
    .with_body(Verb::Delete, 0),
];

async fn apply(asked: Asked) -> Result<Response, Trouble> {
    let text =
        std::str::from_utf8(&asked.body).map_err(|_| Trouble::usage("the job file is not valid UTF-8"))?;
    let table = text.parse().map_err(|error: toml::de::Error| Trouble::usage(error.message()))?;
    let spec = job_of(table).map_err(|mistakes| Trouble::usage(mistakes.join("\n")))?;
    Ok(applied(&asked.client().await?.apply_job(spec).await?))
}

fn applied(spec: &JobSpec) -> Response {
    form(&json!({"name": spec.name.as_str(), "version": spec.version, "task_version": spec.task_version}))
}

/// Reads a job's spec, modifies it and applies it. This may overwrite a concurrent change by another
/// operator.
async fn change(
    asked: &Asked,
    change: impl FnOnce(&mut JobSpec) -> Result<(), Trouble>,
) -> Result<Response, Trouble> {
    let mut client = asked.client().await?;
    let mut spec = client.job(asked.query.must::<JobName>("name")?).await?.spec;
    change(&mut spec)?;
    Ok(applied(&client.apply_job(spec).await?))
}

async fn scale(asked: Asked) -> Result<Response, Trouble> {
    let to = asked.query.must::<u32>("to")?;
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
    change(&asked, scale).await
}

async fn stop(asked: Asked) -> Result<Response, Trouble> {
    let stop = |spec: &mut JobSpec| {
        spec.stopped = true;
        Ok(())
    };
    change(&asked, stop).await
}

async fn start(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<JobName>("name")?;
    Ok(applied(&asked.client().await?.start_job(name).await?))
}

async fn restart(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<JobName>("name")?;
    Ok(applied(&asked.client().await?.restart_job(name).await?))
}

async fn remove(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<JobName>("name")?;
    asked.client().await?.remove_job(name.clone()).await?;
    Ok(form(&json!({"name": name.as_str(), "gone": false})))
}
