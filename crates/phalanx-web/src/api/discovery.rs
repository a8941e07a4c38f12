//! The route that reports a node's discovery results.

use axum::response::Response;
use phalanx_operator::forms::{Trouble, status};
use serde_json::json;

use crate::answer::form;
use crate::asked::Asked;
use crate::route::Route;

pub(super) const ROUTES: &[Route] = &[Route::get(
    "discovery",
    "Get the latest result of each discovery strategy, and the control nodes that responded at the \
     discovered addresses",
    &[],
    r#"{"discovery": [{"name": "dns", "found": 3, "error": null}], "sockets": []}"#,
    |asked| Box::pin(discovery(asked)),
)];

async fn discovery(asked: Asked) -> Result<Response, Trouble> {
    let status = status(&asked.client().await?.status().await?, &[]);
    Ok(form(&json!({"discovery": status["discovery"], "sockets": status["sockets"]})))
}
