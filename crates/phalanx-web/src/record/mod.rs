//! Recording of a cluster as a single-file dashboard, with saved API responses in place of the API.

mod page;

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::http::Request;
use phalanx::{Right, Rights, SystemWallClock, WallClock};
use phalanx_operator::Visitor;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use crate::login::{Login, Pass};
use crate::routes;
use crate::shared::Shared;

/// The time limit for making a recording. Responses that take longer are omitted.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of one saved response, in bytes.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The number of rows that are saved from each list. Details are saved for the first `TASKS_MAX` tasks.
const ROWS: &str = "1000";
const TASKS_MAX: usize = 100;

/// A recorder of the cluster that a [`Web`](crate::Web) serves.
pub struct Recorder(Arc<Shared>);

/// The API's responses for a cluster at one point in time.
pub struct Record {
    unix_ms: u64,
    answers: Map<String, Value>,
}

/// The responses that have been saved so far, by the URL at which the dashboard requests them.
struct Answers<'a> {
    shared: &'a Arc<Shared>,
    until: Instant,
    known: Map<String, Value>,
}

impl Recorder {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Takes a sample for the charts, as an open dashboard does. Call this every ten seconds.
    pub async fn look(&self) {
        let until = Instant::now() + TIMEOUT;
        Answers { shared: &self.0, until, known: Map::new() }.ask("overview", &[]).await;
    }

    /// Records the API's current responses. Requests that fail are omitted.
    pub async fn take(&self) -> Record {
        let unix_ms = SystemWallClock.unix_ms();
        let mut answers = Answers { shared: &self.0, until: Instant::now() + TIMEOUT, known: Map::new() };
        for path in ["overview", "findings", "metrics", "status", "data", "topics", "explain"] {
            answers.take(path, &[]).await;
        }
        if let Some((_, events)) = answers.ask("events", &[("since", "1h"), ("follow", "false")]).await {
            answers.known.insert("events".to_owned(), events.into());
        }
        for node in answers.list("nodes", Some("nodes"), "node").await {
            answers.take("node", &[("name", &node)]).await;
        }
        for job in answers.list("jobs", None, "name").await {
            answers.take("job", &[("name", &job)]).await;
        }
        for task in answers.list("tasks", Some("tasks"), "task").await.iter().take(TASKS_MAX) {
            answers.take("task", &[("task", task)]).await;
        }
        Record { unix_ms, answers: answers.known }
    }
}

impl Record {
    /// Returns a standalone HTML dashboard that shows the recording. `report` is HTML to include in it, whose
    /// scripts do not run.
    #[must_use]
    pub fn page(&self, report: &str) -> String {
        page::page(&json!({"time": self.unix_ms, "report": report, "answers": self.answers}))
    }
}

impl Answers<'_> {
    /// Calls a read-only route, and returns its relative URL and the response body.
    async fn ask(&self, path: &str, values: &[(&str, &str)]) -> Option<(String, String)> {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(values).finish();
        let login: Arc<Login> = Arc::new(|_: &_| Some(Visitor::new("record", Rights::new(Right::Read))));
        let (parts, ()) = Request::new(()).into_parts();
        let pass = Pass::check(&login, &parts)?;
        let asking = async {
            let answer = routes::look(self.shared.clone(), path, &query, pass).await.ok()?;
            to_bytes(answer.into_body(), ANSWER_BYTES_MAX).await.ok()
        };
        let body = timeout_at(self.until, asking).await.ok()??;
        let address = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
        Some((address, String::from_utf8(body.to_vec()).ok()?))
    }

    /// Calls a route, and saves its JSON response.
    async fn take(&mut self, path: &str, values: &[(&str, &str)]) {
        if let Some((address, text)) = self.ask(path, values).await
            && let Ok(answer) = serde_json::from_str(&text)
        {
            self.known.insert(address, answer);
        }
    }

    /// Saves the rows of a list, and returns each row's value for `key`. `inner` is the response's key that
    /// holds the rows, if they are nested.
    async fn list(&mut self, path: &str, inner: Option<&str>, key: &str) -> Vec<String> {
        let all = [("limit", ROWS), ("all", "true")];
        let values = if path == "tasks" { &all[..] } else { &all[..1] };
        let answer = self.ask(path, values).await.and_then(|(_, text)| serde_json::from_str(&text).ok());
        let mut answer: Value = answer.unwrap_or_default();
        let rows = match inner {
            Some(inner) => answer[inner].take(),
            None => answer.take(),
        };
        let names = rows.as_array().into_iter().flatten().filter_map(|row| row[key].as_str());
        let names = names.map(str::to_owned).collect();
        self.known.insert(path.to_owned(), rows);
        names
    }
}
