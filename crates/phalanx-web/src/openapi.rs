//! The OpenAPI 3.1 document, which is generated from the route table.

use phalanx::OperatorRole;
use phalanx_operator::api::{Input, Spec};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::query::{is_required, is_strict, properties};
use crate::response::ErrorBody;
use crate::route::{Media, ROUTES, Route};
use crate::upload::Limit;

pub(crate) fn document() -> Value {
    let settings = SchemaSettings::default().with(|it| it.definitions_path = "/components/schemas".into());
    let mut generator = settings.for_serialize().into_generator();
    let mut paths = Map::new();
    for (route, request) in ROUTES.iter() {
        let item = paths.entry(format!("/{}", route.spec.path)).or_insert_with(|| json!({}));
        item[route.spec.method.as_str().to_ascii_lowercase()] = operation(route, request, &mut generator);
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
        "components": {
            "schemas": generator.take_definitions(true),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

fn operation(route: &Route, request: &Value, generator: &mut SchemaGenerator) -> Value {
    let Route { spec, media, schemas, .. } = route;
    let bytes = json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}});
    let response = match media {
        Media::Json | Media::Upload => json!({"application/json": {"schema": (schemas.response)(generator)}}),
        // OpenAPI 3.1 cannot describe the events of a stream. The extension is the `itemSchema` of 3.2.
        Media::Events => json!({"text/event-stream": {
            "schema": {"type": "string"},
            "x-itemSchema": (schemas.response)(generator),
        }}),
        Media::Download => bytes.clone(),
    };
    let error = json!({"application/json": {"schema": generator.subschema_for::<ErrorBody>()}});
    let mut operation = json!({
        "operationId": spec.name,
        "summary": description(request),
        "description": permission(route),
        "x-role": spec.role.to_string(),
        "parameters": if spec.input == Input::Json { Vec::new() } else { parameters(spec, request) },
        "responses": {
            "200": {"description": "The request succeeded.", "content": response, "headers": headers(request)},
            "default": {"description": "The request failed.", "content": error},
        },
    });
    if *media == Media::Download {
        add_ranges(&mut operation);
    }
    if *media == Media::Events || spec.input != Input::Query {
        let seconds = json!({"required": true, "schema": {"type": "integer"}});
        let description = "The server is busy, and nothing was changed.";
        operation["responses"]["429"] =
            json!({"description": description, "content": error, "headers": {"Retry-After": seconds}});
    }
    let body = match spec.input {
        Input::Query => return operation,
        Input::Json => json!({"application/json": {"schema": request}}),
        Input::Bytes(_) => bytes,
    };
    // A message or a value may be empty, but a job file may not.
    let is_required = spec.input == Input::Json || spec.path.starts_with("job");
    operation["requestBody"] = json!({"required": is_required, "content": body});
    if let Limit { bytes_max, is_streamed: false } = route.body_limit() {
        let description = format!("The request body is larger than {bytes_max} bytes.");
        operation["responses"]["413"] = json!({"description": description, "content": error});
    }
    operation
}

/// Describes the permission that the router checks before it runs the route.
fn permission(route: &Route) -> String {
    let class = match (route.spec.class, route.spec.role) {
        (Some(class), _) => format!(", for the job class `{class}`"),
        (None, OperatorRole::Run) => ", for each job class that the request uses".to_owned(),
        (None, _) => String::new(),
    };
    format!("Requires at least the `{}` role{class}.", route.spec.role)
}

/// Returns the headers that a successful response may have.
fn headers(request: &Value) -> Value {
    let header = |kind, description| json!({"description": description, "schema": {"type": kind}});
    let mut headers =
        json!({"Phalanx-Stale": header("boolean", "Present if the result may be out of date.")});
    if request["properties"].get("after").is_some() {
        headers["Link"] = header("string", "The query of the next page, if there is one.");
        headers["Total-Count"] = header("integer", "The number of rows on all pages, if known.");
    }
    headers
}

/// Adds the headers and responses of range requests and conditional requests.
fn add_ranges(operation: &mut Value) {
    let header = |name| json!({"name": name, "in": "header", "schema": {"type": "string"}});
    if let Some(parameters) = operation["parameters"].as_array_mut() {
        parameters.extend(["Range", "If-Range", "If-Match", "If-None-Match"].map(header));
    }
    let responses = &mut operation["responses"];
    responses["206"] = json!({"description": "The requested range.", "content": responses["200"]["content"]});
    responses["304"] = json!({"description": "The object matches If-None-Match."});
}

fn parameters(spec: &Spec, request: &Value) -> Vec<Value> {
    let parameter = |(name, schema): (&String, &Value)| {
        let mut schema = schema.clone();
        let description = description(&schema);
        // A query has no null: an optional parameter is left out.
        if let Some(kind) = schema["type"].get(0).cloned() {
            schema["type"] = kind;
        }
        schema.as_object_mut().map(|schema| schema.remove("description"));
        let required = is_required(request, name);
        json!({
            "name": name,
            "in": "query",
            "description": description,
            "required": required,
            "allowEmptyValue": !required && !is_strict(spec, name),
            "schema": schema,
        })
    };
    properties(request).map(parameter).collect()
}

/// Returns a schema's doc comment as one line.
fn description(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::route::Handler;

    #[test]
    fn each_route_is_unique_and_documented() {
        let (mut names, mut routes) = (BTreeSet::new(), BTreeSet::new());
        for (Route { spec, handler, .. }, request) in ROUTES.iter() {
            let name = spec.name;
            assert!(
                names.insert(name) && routes.insert((spec.method.as_str(), spec.path)),
                "{name} is a duplicate"
            );
            assert_eq!(request["additionalProperties"], false, "{name} must deny unknown fields");
            assert_ne!(description(request), "", "{name} needs a doc comment");
            for (parameter, schema) in properties(request) {
                assert_ne!(description(schema), "", "{parameter} of {name} needs a doc comment");
                // The value false is not sent to the node, so it must be the same as no value.
                let is_flag = schema["type"] == "boolean" || schema["type"][0] == "boolean";
                if is_flag && matches!(handler, Handler::Operation(_)) {
                    assert_eq!(schema["default"], false, "{parameter} of {name} must default to false");
                }
            }
        }
    }

    #[test]
    fn schema_names_are_unambiguous() {
        // schemars numbers the types that share a name, and the numbers would change with the route order.
        let document = document();
        let names = document["components"]["schemas"].as_object().into_iter().flat_map(Map::keys);
        let numbered: Vec<_> = names.filter(|name| name.ends_with(|c: char| c.is_ascii_digit())).collect();
        assert!(numbered.is_empty(), "{numbered:?}");
    }
}
