//! Routes for a node's status and the cluster's diagnostic findings.

use axum::response::Response;
use phalanx_operator::examine;
use phalanx_operator::forms::{Trouble, finding, gather, status as shown};

use crate::answer::form;
use crate::asked::Asked;
use crate::route::Route;

pub(super) const ROUTES: &[Route] = &[
    Route::get(
        "status",
        "Get the serving node's status and its view of the cluster",
        &[],
        r#"{"cluster": "media", "node": "control-1", "ready": true}"#,
        |asked| Box::pin(status(asked)),
    ),
    Route::get(
        "findings",
        "Diagnose the cluster, and list each problem with its remedy",
        &[],
        r#"[{"finding": "no-majority", "about": null, "past": false, "text": "…", "remedy": "…"}]"#,
        |asked| Box::pin(findings(asked)),
    ),
];

async fn status(asked: Asked) -> Result<Response, Trouble> {
    let mut client = asked.client().await?;
    let status = client.status().await?;
    Ok(form(&shown(&status, &client.notices().await?)))
}

async fn findings(asked: Asked) -> Result<Response, Trouble> {
    let facts = gather(asked.client().await?).await?;
    Ok(form(&examine(&facts).iter().map(finding).collect()))
}
