//! HTTP endpoints for metrics scrapers. `/metrics` serves this node's metrics. A control node also lists all
//! nodes at `/v1/prometheus/targets` and proxies their metrics at `/v1/metrics`, so that scrapers need no
//! access to workers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use phalanx::{MetricFamily, MetricsFormat, NodeId};
use phalanx_operator::Operated;
use serde_json::{Value, json};
use tokio::time::timeout;

/// Timeout for fetching another node's metrics. It is shorter than Prometheus's scrape timeout, so that
/// Prometheus receives the reason for a failure.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);

/// The path at which a control node serves the metrics of any node.
const NODE_METRICS_PATH: &str = "/v1/metrics";

/// The nodes in the latest list of targets.
type KnownNodes = Arc<Mutex<BTreeSet<NodeId>>>;

pub(super) fn routes() -> Router<Operated> {
    let known = KnownNodes::default();
    Router::new()
        .route("/metrics", get(local_metrics))
        .route(NODE_METRICS_PATH, get(node_metrics))
        .route("/v1/prometheus/targets", get(move |node, headers| targets(node, headers, known.clone())))
}

async fn local_metrics(State(node): State<Operated>, headers: HeaderMap) -> Response {
    metrics_response(&headers, &node.metrics().read().await)
}

async fn node_metrics(
    State(node): State<Operated>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let Operated::Control(control) = node else { return control_only() };
    // Node names contain no characters that need percent-encoding.
    let name =
        query.as_deref().unwrap_or_default().split('&').find_map(|parameter| parameter.strip_prefix("node="));
    let name = match NodeId::new(name.unwrap_or_default()) {
        Ok(name) => name,
        Err(error) => {
            return error_response(
                StatusCode::BAD_REQUEST,
                &format!("{NODE_METRICS_PATH}?node=NAME: {error}"),
            );
        }
    };
    match timeout(FETCH_TIMEOUT, control.metrics_of(&name)).await {
        Ok(Ok(families)) => metrics_response(&headers, &families),
        Ok(Err(error)) => error_response(StatusCode::BAD_GATEWAY, &format!("{name}: {error}")),
        Err(_) => error_response(StatusCode::GATEWAY_TIMEOUT, &format!("{name} did not respond in time")),
    }
}

/// Lists all nodes as Prometheus targets that are scraped through this control node. Missing workers are
/// included, so that the scraper sees them as down. So are earlier targets, while their host may be unreachable.
async fn targets(State(node): State<Operated>, headers: HeaderMap, known: KnownNodes) -> Response {
    let Operated::Control(control) = node else { return control_only() };
    let Some(own_host) = headers.get(header::HOST).and_then(|host| host.to_str().ok()) else {
        return error_response(
            StatusCode::BAD_REQUEST,
            "the request has no Host header, which is needed for the targets' address",
        );
    };
    let members = control.cluster().borrow().clone();
    let controls: BTreeSet<NodeId> = members.members.iter().map(|member| member.boot.node.clone()).collect();
    let mut nodes = controls.clone();
    let listed = control.nodes().await;
    nodes.extend(listed.nodes.into_iter().map(|node| node.node));
    nodes.extend(control.missing().iter().map(|missing| missing.node.clone()));
    let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
    if listed.silent.iter().all(|host| members.majority && !members.is_alive(host)) {
        known.clear();
    }
    known.extend(nodes);
    let target = |node: &NodeId| -> Value {
        json!({
            "targets": [own_host],
            "labels": {
                "__metrics_path__": NODE_METRICS_PATH,
                "__param_node": node.as_str(),
                "instance": node.as_str(),
            },
        })
    };
    let list: Vec<Value> = known.iter().map(target).collect();
    with_close(([(header::CONTENT_TYPE, "application/json")], Value::from(list).to_string()))
}

/// Returns the error response for an endpoint that only control nodes serve.
fn control_only() -> Response {
    error_response(StatusCode::NOT_FOUND, "this node is a worker: send the request to a control node")
}

fn metrics_response(headers: &HeaderMap, families: &[MetricFamily]) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let format = MetricsFormat::accepted(accept.unwrap_or_default());
    with_close(([(header::CONTENT_TYPE, format.content_type())], format.write(families)))
}

fn error_response(code: StatusCode, message: &str) -> Response {
    with_close((code, message.to_owned() + "\n"))
}

/// Adds `Connection: close` to a response, because the listener accepts few connections and a scraper would
/// otherwise keep one open per node.
fn with_close(response: impl IntoResponse) -> Response {
    ([(header::CONNECTION, "close")], response).into_response()
}
