//! The API's handlers, with one module per resource. Each module defines its own routes.

mod cluster;
mod data;
mod data_health;
mod discovery;
mod download;
mod events;
mod explain;
mod job_changes;
mod jobs;
mod node_changes;
mod nodes;
mod overview;
mod status;
mod task_changes;
#[cfg(feature = "process")]
mod task_log;
mod tasks;
mod topics;
mod watch;

use serde_json::{Map, Value, json};

use crate::route::Route;
use crate::routes::all;

/// All routes of the API, grouped by module.
pub(crate) const ROUTES: &[&[Route]] = &[
    status::ROUTES,
    overview::ROUTES,
    nodes::ROUTES,
    node_changes::ROUTES,
    tasks::ROUTES,
    task_changes::ROUTES,
    #[cfg(feature = "process")]
    task_log::ROUTES,
    jobs::ROUTES,
    job_changes::ROUTES,
    events::ROUTES,
    watch::ROUTES,
    explain::ROUTES,
    discovery::ROUTES,
    data::ROUTES,
    data_health::ROUTES,
    topics::ROUTES,
    cluster::ROUTES,
];

/// Returns the OpenAPI 3.1 document, which is generated from the route table.
pub(crate) fn openapi() -> Value {
    let mut paths = Map::new();
    for route in all() {
        let path_item = paths.entry(format!("/{}", route.path)).or_insert_with(|| json!({}));
        path_item[route.verb.as_str().to_ascii_lowercase()] = operation(route);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Phalanx",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Each response is the JSON that the CLI command of the same name prints with `-o json`. \
                 Keys may be added, but existing ones never change.",
        },
        "servers": [{"url": "."}],
        "security": [{"token": []}],
        "paths": paths,
        "components": {"securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    })
}

fn operation(route: &Route) -> Value {
    let parameter = |parameter: &crate::route::Parameter| {
        json!({
            "name": parameter.name,
            "in": "query",
            "description": parameter.description,
            "required": parameter.is_required,
            "schema": {"type": "string"},
        })
    };
    let kind = if route.sample.starts_with("data:") { "text/event-stream" } else { "application/json" };
    let sample = serde_json::from_str(route.sample).unwrap_or_else(|_| Value::from(route.sample));
    let mut operation = json!({
        "summary": route.summary,
        "description": format!("Requires at least the `{}` role.", route.role),
        "parameters": route.parameters.iter().map(parameter).collect::<Vec<_>>(),
        "responses": {
            "200": {"description": "The request succeeded.", "content": {kind: {"example": sample}}},
            "default": {
                "description": "The request failed. `error` is a human-readable message, and `code` is the exit \
                     code of the equivalent CLI command.",
                "content": {"application/json": {"example": {"error": "the cluster has no node worker-9", "code": 3}}},
            },
        },
    });
    if route.body_max > 0 {
        operation["requestBody"] = json!({"required": true, "content": {"application/octet-stream": {}}});
    }
    operation
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_route_is_unique_and_has_a_valid_sample() {
        let mut names = BTreeSet::new();
        for route in all() {
            let name = format!("{} {}", route.verb.as_str(), route.path);
            let is_stream = route.sample.starts_with("data:");
            assert!(
                is_stream || serde_json::from_str::<Value>(route.sample).is_ok(),
                "{name}: {}",
                route.sample
            );
            assert!(names.insert(name.clone()), "{name} is defined twice");
        }
        let document = openapi();
        let path_items =
            document["paths"].as_object().map(|paths| paths.values().filter_map(Value::as_object));
        assert_eq!(path_items.into_iter().flatten().map(Map::len).sum::<usize>(), names.len());
    }
}
