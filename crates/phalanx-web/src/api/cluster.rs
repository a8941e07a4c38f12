//! Routes that change the cluster's membership, or broadcast a message.

use axum::response::Response;
use phalanx::{Address, NodeId, Right};
use phalanx_operator::REQUEST_BYTES_MAX;
use phalanx_operator::forms::{Trouble, joined};
use serde_json::json;

use crate::answer::form;
use crate::asked::Asked;
use crate::route::{Route, Verb, needed};

pub(super) const ROUTES: &[Route] = &[
    Route::post(
        "cluster/join",
        Right::Admin,
        "Connect the serving node to other nodes, merging their clusters",
        &[needed(
            "address",
            "The address of a control node to connect to, or of a worker to add. Can be repeated",
        )],
        r#"[{"address": "control-2:7000", "node": "control-2", "error": null}]"#,
        |asked| Box::pin(join(asked)),
    ),
    Route::post(
        "cluster/leave",
        Right::Admin,
        "Make the serving node leave its cluster gracefully and exit",
        &[],
        r#"{"node": "control-1", "left": true}"#,
        |asked| Box::pin(leave(asked)),
    ),
    Route::post(
        "cluster/remove",
        Right::Admin,
        "Remove a control node that will not return",
        &[needed("name", "The name of the control node")],
        r#"{"node": "control-3", "removed": true}"#,
        |asked| Box::pin(remove(asked)),
    ),
    Route::post(
        "cluster/publish",
        Right::Admin,
        "Broadcast the request body as a message to all nodes of the cluster",
        &[needed("name", "The name of the message")],
        r#"{"name": "hello", "payload_bytes": 5}"#,
        |asked| Box::pin(publish(asked)),
    )
    .with_body(Verb::Post, REQUEST_BYTES_MAX),
];

async fn join(asked: Asked) -> Result<Response, Trouble> {
    asked.query.must::<Address>("address")?;
    let told = asked.client().await?.join(asked.query.all("address")?).await?;
    Ok(form(&told.iter().map(joined).collect()))
}

async fn leave(asked: Asked) -> Result<Response, Trouble> {
    let mut client = asked.client().await?;
    let node = client.status().await?.node.node;
    client.leave().await?;
    // Do not wait for the node to exit, because it may be serving this request.
    Ok(form(&json!({"node": node.as_str(), "left": true})))
}

async fn remove(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<NodeId>("name")?;
    asked.client().await?.remove(name.clone()).await?;
    Ok(form(&json!({"node": name.as_str(), "removed": true})))
}

async fn publish(asked: Asked) -> Result<Response, Trouble> {
    let name = asked.query.must::<String>("name")?;
    let told = json!({"name": name, "payload_bytes": asked.body.len()});
    asked.client().await?.publish(&name, asked.body.clone()).await?;
    Ok(form(&told))
}
