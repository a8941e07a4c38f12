//! The health of data sets.

use axum::response::Response;
use phalanx_data::SetName;
use phalanx_operator::forms::{Trouble, data};

use crate::answer::form;
use crate::asked::Asked;
use crate::route::{Route, needed};

pub(super) const ROUTES: &[Route] = &[Route::get(
    "data/health",
    "Get a set's health: its state, its unavailable shards, and the replicas on each worker",
    &[needed("set", "The name of the set")],
    r#"{"set": "photos", "state": "degraded", "parts": 64, "parts_whole": 60, "unavailable": [], "workers": [{"node": "worker-1", "filling": 4}]}"#,
    |asked| Box::pin(health(asked)),
)];

async fn health(asked: Asked) -> Result<Response, Trouble> {
    let set: SetName = asked.query.must("set")?;
    let (_, calls) = asked.both().await?;
    Ok(form(&data::health(&set, &calls.data_set_health(&set).await?)))
}
