//! The route that reports a node's discovery results.

use axum::response::Response;
use phalanx_operator::forms::{Trouble, status};
use serde_json::json;

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::Route;

pub(super) const ROUTES: &[Route] = &[Route::get(
    "discovery",
    "Get the latest result of each discovery strategy, and the control nodes that responded at the \
     discovered addresses",
    &[],
    r#"{"discovery": [{"name": "dns", "found": 3, "error": null}], "sockets": []}"#,
    |request| Box::pin(discovery(request)),
)];

async fn discovery(request: ApiRequest) -> Result<Response, Trouble> {
    let status = status(&request.client().await?.status().await?, &[]);
    Ok(json_response(&json!({"discovery": status["discovery"], "sockets": status["sockets"]})))
}
