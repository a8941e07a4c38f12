//! Routes that change the cluster's membership, or broadcast a message.

use axum::response::Response;
use phalanx::{Address, NodeId, OperatorRole};
use phalanx_operator::REQUEST_BYTES_MAX;
use phalanx_operator::forms::{Trouble, joined};
use serde_json::json;

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Route, Verb, required};

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "cluster/join",
        OperatorRole::Admin,
        "Connect the serving node to other nodes, merging their clusters",
        &[required(
            "address",
            "The address of a control node to connect to, or of a worker to add. Can be repeated",
        )],
        r#"[{"address": "control-2:7000", "node": "control-2", "error": null}]"#,
        |request| Box::pin(join(request)),
    ),
    Route::post(
        "cluster/leave",
        OperatorRole::Admin,
        "Make the serving node leave its cluster gracefully and exit",
        &[],
        r#"{"node": "control-1", "left": true}"#,
        |request| Box::pin(leave(request)),
    ),
    Route::post(
        "cluster/remove",
        OperatorRole::Admin,
        "Remove a control node that will not return",
        &[required("name", "The name of the control node")],
        r#"{"node": "control-3", "removed": true}"#,
        |request| Box::pin(remove(request)),
    ),
    Route::post(
        "cluster/publish",
        OperatorRole::Admin,
        "Broadcast the request body as a message to all nodes of the cluster",
        &[required("name", "The name of the message")],
        r#"{"name": "hello", "payload_bytes": 5}"#,
        |request| Box::pin(publish(request)),
    )
    .with_body(Verb::Post, REQUEST_BYTES_MAX),
];

async fn join(request: ApiRequest) -> Result<Response, Trouble> {
    request.query.required::<Address>("address")?;
    let outcomes = request.client().await?.join(request.query.all("address")?).await?;
    Ok(json_response(&outcomes.iter().map(joined).collect()))
}

async fn leave(request: ApiRequest) -> Result<Response, Trouble> {
    let mut client = request.client().await?;
    let node = client.status().await?.node.node;
    client.leave().await?;
    // Do not wait for the node to exit, because it may be serving this request.
    Ok(json_response(&json!({"node": node.as_str(), "left": true})))
}

async fn remove(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<NodeId>("name")?;
    request.client().await?.remove(name.clone()).await?;
    Ok(json_response(&json!({"node": name.as_str(), "removed": true})))
}

async fn publish(request: ApiRequest) -> Result<Response, Trouble> {
    let name = request.query.required::<String>("name")?;
    let view = json!({"name": name, "payload_bytes": request.body.len()});
    request.client().await?.publish(&name, request.body.clone()).await?;
    Ok(json_response(&view))
}
