//! The health of data sets.

use axum::response::Response;
use phalanx_data::SetName;
use phalanx_operator::forms::{Trouble, data};

use crate::request::ApiRequest;
use crate::response::json_response;
use crate::route::{Route, required};

pub(super) const ROUTES: &[Route] = &[Route::get(
    "data/health",
    "Get a set's health: its state, its unavailable shards, and the replicas on each worker",
    &[required("set", "The name of the set")],
    r#"{"set": "photos", "state": "degraded", "parts": 64, "parts_whole": 60, "unavailable": [], "workers": [{"node": "worker-1", "filling": 4}]}"#,
    |request| Box::pin(health(request)),
)];

async fn health(request: ApiRequest) -> Result<Response, Trouble> {
    let set: SetName = request.query.required("set")?;
    let (_, calls) = request.client_and_calls().await?;
    Ok(json_response(&data::health(&set, &calls.data_set_health(&set).await?)))
}
