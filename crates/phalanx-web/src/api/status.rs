//! Routes for a node's status and the cluster's diagnostic findings.

use axum::response::Response;
use phalanx_operator::examine;
use phalanx_operator::forms::{Trouble, finding, gather, status as shown};

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::Route;

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "status",
        "Get the serving node's status and its view of the cluster",
        &[],
        r#"{"cluster": "media", "node": "control-1", "ready": true}"#,
        |request| Box::pin(status(request)),
    ),
    Route::get(
        "findings",
        "Diagnose the cluster, and list each problem with its remedy",
        &[],
        r#"[{"finding": "no-majority", "about": null, "past": false, "text": "…", "remedy": "…"}]"#,
        |request| Box::pin(findings(request)),
    ),
];

async fn status(request: ApiRequest) -> Result<Response, Trouble> {
    let mut client = request.client().await?;
    let status = client.status().await?;
    Ok(json_response(&shown(&status, &client.notices().await?)))
}

async fn findings(request: ApiRequest) -> Result<Response, Trouble> {
    let facts = gather(request.client().await?).await?;
    Ok(json_response(&examine(&facts).iter().map(finding).collect()))
}
