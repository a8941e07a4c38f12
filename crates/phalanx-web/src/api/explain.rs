//! The route that explains a scheduling decision.

use axum::response::Response;
use phalanx::Metric;
use phalanx_data::object_of;
use phalanx_operator::forms::{
    By, Choice, Object, Percent, Preferred, Trouble, Workers, class_of, explanation, reasons,
};
use phalanx_operator::{Calls, JobLine, Nodes};

use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Route, optional};

pub(super) const ROUTES: &[Route] = &[Route::get(
    "explain",
    "Explain which worker would run a task, and why the others would not",
    &[
        optional("class", "The job class that the worker must run. Defaults to process/1"),
        optional("where", "A selector that the worker's labels must match, such as gpu && zone=a"),
        optional("near", "A data object of which the worker must hold a replica, as SET/NAME"),
        optional(
            "prefer",
            "A selector for preferred workers and its weight, such as zone=a:50. Can be repeated",
        ),
        optional("rank", "How to rank the eligible workers: least-loaded, pack, weighted or random"),
        optional("by", "The resource usage to rank workers by: mix, memory, cpu, load or disk"),
        optional("tasks_max", "The maximum number of tasks on the worker, including the new one"),
        optional("used_max", "The worker's maximum resource usage, in percent"),
    ],
    r#"{"chosen": "worker-1", "never": null, "workers": [{"node": "worker-1", "place": 1, "score": 0.9}], "waiting": []}"#,
    |request| Box::pin(explain(request)),
)];

fn choice(query: &Query) -> Result<Choice, Trouble> {
    let preferred = query.all::<Preferred>("prefer")?;
    Ok(Choice {
        selector: query.one("where")?,
        near: query.one::<Object>("near")?.map(|object| object.0),
        prefer: preferred.into_iter().map(|Preferred(selector, weight)| (selector, weight)).collect(),
        rank: query.one("rank")?.unwrap_or_default(),
        by: query.one::<By>("by")?.map_or(Metric::Mix, |by| by.0),
        tasks_max: query.one("tasks_max")?,
        used_max: query.one::<Percent>("used_max")?.map(|percent| percent.0),
    })
}

/// Returns the candidate workers for scheduling, and marks those that hold a replica of `object`.
async fn workers(calls: &Calls, nodes: Nodes, object: Option<String>) -> Result<Workers, Trouble> {
    let workers = Workers::new(nodes);
    let Some(object) = object else { return Ok(workers) };
    let (set, name) = object_of(&object).map_err(Trouble::usage)?;
    // If the object cannot be located, no worker counts as holding it.
    match calls.data(set).whereabouts(name.as_str()).await {
        Ok(at) => Ok(workers.near(&object, &at.workers)),
        Err(_) => Ok(workers),
    }
}

async fn explain(request: ApiRequest) -> Result<Response, Trouble> {
    let (choice, class) = (choice(&request.query)?, request.query.one::<String>("class")?);
    let class = class.unwrap_or_else(|| "process/1".to_owned());
    let requirements = choice.requirements(Some(class_of(&class).map_err(Trouble::usage)?))?;
    let preferences = choice.preferences()?;
    let (mut client, calls) = request.client_and_calls().await?;
    let workers = workers(&calls, client.nodes().await?, choice.near).await?;
    let jobs = client.jobs().await?;
    let same_class: Vec<&JobLine> = jobs.iter().filter(|job| job.class == class).collect();
    let waits = reasons(&mut client, same_class).await?;
    Ok(json_response(&explanation(&workers.explain(&requirements, &preferences), &waits)))
}
