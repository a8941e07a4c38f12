//! Recording of a cluster as a single-file dashboard, with saved API responses in place of the API.

mod page;

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::http::Request;
use phalanx::{OperatorRole, Permissions, SystemWallClock, WallClock};
use phalanx_operator::Visitor;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use crate::auth::{AuthSession, Authenticator};
use crate::routes;
use crate::shared::Shared;

/// The time limit for recording the dashboard's API responses into a file. Responses that take longer are
/// left out of the file.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of one saved response, in bytes.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The number of rows of each list that are saved in a dashboard recording. Task details are saved only for
/// the first `TASKS_MAX` tasks.
const ROWS: &str = "1000";
const TASKS_MAX: usize = 100;

/// Records the cluster that a [`Web`](crate::Web) serves, by saving the API's responses for a single-file
/// dashboard.
pub struct Recorder(Arc<Shared>);

phalanx_base::opaque_debug!(Recorder);

/// The API's responses for a cluster at one point in time.
pub struct Record {
    unix_ms: u64,
    responses: Map<String, Value>,
}

phalanx_base::opaque_debug!(Record);

/// The responses that have been saved so far, by the URL at which the dashboard requests them.
struct Responses<'a> {
    shared: &'a Arc<Shared>,
    deadline: Instant,
    saved: Map<String, Value>,
}

impl Recorder {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Takes a sample for the charts, as an open dashboard does. Call this every ten seconds.
    pub async fn look(&self) {
        let deadline = Instant::now() + TIMEOUT;
        Responses { shared: &self.0, deadline, saved: Map::new() }.fetch("overview", &[]).await;
    }

    /// Records the API's current responses. Requests that fail are omitted.
    pub async fn take(&self) -> Record {
        let unix_ms = SystemWallClock.unix_ms();
        let mut responses =
            Responses { shared: &self.0, deadline: Instant::now() + TIMEOUT, saved: Map::new() };
        for path in
            ["overview", "findings", "metrics", "status", "topics", "mqtt/clients", "explain", "resources"]
        {
            responses.save(path, &[]).await;
        }
        for set in responses.list("data", None, "set").await {
            responses.save("data/health", &[("set", &set)]).await;
        }
        if let Some((_, events)) = responses.fetch("events", &[("since", "1h"), ("follow", "false")]).await {
            responses.saved.insert("events".to_owned(), events.into());
        }
        for node in responses.list("nodes", Some("nodes"), "node").await {
            responses.save("node", &[("name", &node)]).await;
        }
        for job in responses.list("jobs", None, "name").await {
            responses.save("job", &[("name", &job)]).await;
        }
        for schedule in responses.list("schedules", None, "name").await {
            responses.save("schedule", &[("name", &schedule)]).await;
        }
        responses.save("usage", &[]).await;
        responses.save("batches", &[]).await;
        let batches = responses.saved.get("batches").and_then(Value::as_array).cloned().unwrap_or_default();
        let steps: Vec<&Value> =
            batches.iter().filter_map(|batch| batch["steps"].as_array()).flatten().collect();
        for batch in batches.iter().chain(steps) {
            let Some((name, id)) = batch["name"].as_str().zip(batch["id"].as_str()) else { continue };
            responses.save("batch", &[("name", name)]).await;
            responses.save("batch/timeline", &[("name", id), ("limit", ROWS), ("running", "true")]).await;
        }
        // The tasks come last, because they can take until the deadline.
        for task in responses.list("tasks", Some("tasks"), "task").await.iter().take(TASKS_MAX) {
            responses.save("task", &[("task", task)]).await;
        }
        Record { unix_ms, responses: responses.saved }
    }
}

impl Record {
    /// Returns a standalone HTML dashboard that shows the recording. `report` is HTML to include in it, whose
    /// scripts do not run.
    #[must_use]
    pub fn page(&self, report: &str) -> String {
        page::page(&json!({"time": self.unix_ms, "report": report, "answers": self.responses}))
    }
}

impl Responses<'_> {
    /// Calls a read-only route, and returns its relative URL and the response body.
    async fn fetch(&self, path: &str, values: &[(&str, &str)]) -> Option<(String, String)> {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(values).finish();
        let authenticator: Arc<Authenticator> =
            Arc::new(|_: &_| Some(Visitor::new("record", Permissions::new(OperatorRole::Read))));
        let (parts, ()) = Request::new(()).into_parts();
        let session = AuthSession::authenticate(&authenticator, &parts)?;
        let fetching = async {
            let response = routes::call_read_only(self.shared.clone(), path, &query, session).await.ok()?;
            to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await.ok()
        };
        let body = timeout_at(self.deadline, fetching).await.ok()??;
        let url = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
        Some((url, String::from_utf8(body.to_vec()).ok()?))
    }

    /// Calls a route, and saves its JSON response.
    async fn save(&mut self, path: &str, values: &[(&str, &str)]) {
        if let Some((url, text)) = self.fetch(path, values).await
            && let Ok(response) = serde_json::from_str(&text)
        {
            self.saved.insert(url, response);
        }
    }

    /// Saves the rows of a list, and returns each row's value for `key`. `inner` is the response's key that
    /// holds the rows, if they are nested.
    async fn list(&mut self, path: &str, inner: Option<&str>, key: &str) -> Vec<String> {
        let all = [("limit", ROWS), ("all", "true")];
        let values = if path == "tasks" { &all[..] } else { &all[..1] };
        let response = self.fetch(path, values).await.and_then(|(_, text)| serde_json::from_str(&text).ok());
        let mut response: Value = response.unwrap_or_default();
        let rows = match inner {
            Some(inner) => {
                self.saved.insert(format!("{path}/silent"), response["silent"].take());
                response[inner].take()
            }
            None => response.take(),
        };
        let names = rows.as_array().into_iter().flatten().filter_map(|row| row[key].as_str());
        let names = names.map(str::to_owned).collect();
        self.saved.insert(path.to_owned(), rows);
        names
    }
}
