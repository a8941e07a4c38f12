//! The route that streams a page of a list, followed by the changes to it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use phalanx_operator::forms::Trouble;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{jobs, nodes, tasks};
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::{ROWS_DEFAULT, ROWS_MAX, Rows};
use crate::route::{Parameter, Route, optional, required};
use crate::stream::Message;

/// The interval for refreshing a list, which matches how often workers report.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The maximum age of the cached node list, which all viewers share.
const AGE_MAX: Duration = Duration::from_millis(2_500);

/// The delay before a watched list is refreshed after a change was made through this server. Most changes
/// take effect within this delay.
const CHANGE_DELAY: Duration = Duration::from_millis(200);

pub(super) const LIMIT: Parameter =
    optional("limit", "The number of rows per page. Defaults to 100, and is at most 1000");

pub(super) fn limit(query: &Query) -> Result<usize, Trouble> {
    Ok(query.one::<usize>("limit")?.unwrap_or(ROWS_DEFAULT).clamp(1, ROWS_MAX))
}

pub(super) const ROUTES: &[Route] = &[Route::get(
    "watch",
    "Stream a page of a list and its changes: `rows` events have new and changed rows, `gone` events \
     the keys of removed rows, and `total` events the row count",
    &[
        required(
            "list",
            "The list to watch: nodes, tasks or jobs. The other parameters are those of that list's route",
        ),
        optional("where", "For nodes and tasks: a selector that the node's labels must match"),
        optional("status", "Only rows in this state"),
        optional("owner", "For nodes: only workers that this control node hosts"),
        optional("node", "For tasks: only tasks on this worker"),
        optional("class", "For tasks and jobs: only those of this job class"),
        optional("all", "For tasks: set to true to include finished tasks"),
        optional("after", "The pagination cursor: only rows that sort after this name"),
        LIMIT,
    ],
    "data: [{\"node\": \"worker-1\", \"state\": \"ready\"}]",
    |request| Box::pin(watch_list(request)),
)];

/// A list that can be watched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum List {
    Nodes,
    Tasks,
    Jobs,
}

/// The error for an unknown list name.
#[derive(Debug)]
struct UnknownList;

impl fmt::Display for UnknownList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("use nodes, tasks or jobs")
    }
}

impl FromStr for List {
    type Err = UnknownList;
    fn from_str(text: &str) -> Result<Self, UnknownList> {
        match text {
            "nodes" => Ok(Self::Nodes),
            "tasks" => Ok(Self::Tasks),
            "jobs" => Ok(Self::Jobs),
            _ => Err(UnknownList),
        }
    }
}

impl List {
    async fn rows(self, request: &ApiRequest) -> Result<Rows, Trouble> {
        match self {
            Self::Nodes => nodes::rows(request, AGE_MAX).await,
            Self::Tasks => tasks::rows(request, AGE_MAX).await,
            Self::Jobs => jobs::rows(request).await,
        }
    }
}

/// The rows and total that were last sent to a viewer.
#[derive(Default)]
struct SentState {
    rows: BTreeMap<String, Value>,
    total: Option<usize>,
}

impl SentState {
    /// Records `page` as sent, and returns the messages for its differences from the previous one.
    fn update(&mut self, page: Rows) -> VecDeque<Message> {
        let mut messages = VecDeque::new();
        let keys: Vec<String> = page.rows.iter().map(|(key, _)| key.clone()).collect();
        let gone: Vec<String> = self.rows.keys().filter(|key| !keys.contains(key)).cloned().collect();
        let is_new = |(key, row): &(String, Value)| self.rows.get(key) != Some(row);
        let changed: Vec<(String, Value)> = page.rows.into_iter().filter(is_new).collect();
        if !gone.is_empty() {
            self.rows.retain(|key, _| !gone.contains(key));
            messages.push_back(Message::with_event("gone", gone.into()));
        }
        if !changed.is_empty() {
            let rows: Vec<Value> = changed.iter().map(|(_, row)| row.clone()).collect();
            messages.push_back(Message::with_event("rows", rows.into()));
            self.rows.extend(changed);
        }
        if let Some(total) = page.total.filter(|total| self.total != Some(*total)) {
            self.total = Some(total);
            messages.push_back(Message::with_event("total", total.into()));
        }
        messages
    }
}

async fn watch_list(request: ApiRequest) -> Result<Response, Trouble> {
    let list: List = request.query.required("list")?;
    let changes = request.shared.node_cache.changes();
    let (mut sent, page) = (SentState::default(), list.rows(&request).await?);
    let mut first = sent.update(page);
    if sent.rows.is_empty() {
        // Send an empty list too, so that the viewer knows that it has loaded.
        first.push_front(Message::with_event("rows", Value::Array(Vec::new())));
    }
    let state = (request.clone(), sent, changes);
    let later = unfold(state, move |(request, mut sent, mut changes)| async move {
        wait(&mut changes).await;
        // On an error, end the stream. The viewer reconnects, and gets the error as the response.
        let page = list.rows(&request).await.ok()?;
        Some((iter(sent.update(page)), (request, sent, changes)))
    });
    request.stream(iter(first).chain(later.flatten()).boxed())
}

/// Waits until the refresh interval has passed. Returns earlier, after a short delay, if someone makes a
/// change through this web server.
async fn wait(changes: &mut watch::Receiver<u64>) {
    if let Ok(Ok(())) = timeout(REFRESH_INTERVAL, changes.changed()).await {
        sleep(CHANGE_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(rows: &[(&str, u8)], total: usize) -> Rows {
        let rows = rows.iter().map(|(key, state)| ((*key).to_owned(), (*state).into())).collect();
        Rows { rows, total: Some(total), ..Rows::default() }
    }

    #[test]
    fn only_changes_are_sent() {
        let mut sent = SentState::default();
        let mut update = |rows: &[(&str, u8)], total| -> Vec<(&str, String)> {
            let messages = sent.update(page(rows, total)).into_iter();
            messages.filter_map(|message| Some((message.event?, message.data.to_string()))).collect()
        };
        assert_eq!(update(&[("a", 1), ("b", 1)], 2), [("rows", "[1,1]".into()), ("total", "2".into())]);
        assert_eq!(update(&[("a", 1), ("b", 1)], 2), []);
        assert_eq!(update(&[("a", 1), ("b", 2)], 2), [("rows", "[2]".into())]);
        let changed = [("gone", r#"["a"]"#.into()), ("rows", "[3]".into())];
        assert_eq!(update(&[("b", 2), ("c", 3)], 2), changed);
    }
}
