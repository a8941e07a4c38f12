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
use crate::answer::{ROWS_MAX, ROWS_USUAL, Rows};
use crate::asked::Asked;
use crate::query::Query;
use crate::route::{Parameter, Route, needed, optional};
use crate::stream::Message;

/// The interval for refreshing a list, which matches how often workers report.
const PAUSE: Duration = Duration::from_secs(5);

/// The maximum age of the cached node list, which all viewers share.
const AGE_MAX: Duration = Duration::from_millis(2_500);

/// The delay between a change through this server and the refresh. Most changes take effect within it.
const CHANGE_PAUSE: Duration = Duration::from_millis(200);

pub(super) const LIMIT: Parameter =
    optional("limit", "The number of rows per page. Defaults to 100, and is at most 1000");

pub(super) fn limit(query: &Query) -> Result<usize, Trouble> {
    Ok(query.one::<usize>("limit")?.unwrap_or(ROWS_USUAL).clamp(1, ROWS_MAX))
}

pub(super) const ROUTES: &[Route] = &[Route::get(
    "watch",
    "Stream a page of a list and its changes: `rows` events have new and changed rows, `gone` events \
     the keys of removed rows, and `total` events the row count",
    &[
        needed(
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
    |asked| Box::pin(look(asked)),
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
struct NoList;

impl fmt::Display for NoList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("use nodes, tasks or jobs")
    }
}

impl FromStr for List {
    type Err = NoList;
    fn from_str(text: &str) -> Result<Self, NoList> {
        match text {
            "nodes" => Ok(Self::Nodes),
            "tasks" => Ok(Self::Tasks),
            "jobs" => Ok(Self::Jobs),
            _ => Err(NoList),
        }
    }
}

impl List {
    async fn rows(self, asked: &Asked) -> Result<Rows, Trouble> {
        match self {
            Self::Nodes => nodes::rows(asked, AGE_MAX).await,
            Self::Tasks => tasks::rows(asked, AGE_MAX).await,
            Self::Jobs => jobs::rows(asked).await,
        }
    }
}

/// The rows and total that were last sent to a viewer.
#[derive(Default)]
struct Told {
    rows: BTreeMap<String, Value>,
    total: Option<usize>,
}

impl Told {
    /// Records `page` as sent, and returns the messages for its differences from the previous one.
    fn update(&mut self, page: Rows) -> VecDeque<Message> {
        let mut messages = VecDeque::new();
        let keys: Vec<String> = page.rows.iter().map(|(key, _)| key.clone()).collect();
        let gone: Vec<String> = self.rows.keys().filter(|key| !keys.contains(key)).cloned().collect();
        let is_new = |(key, row): &(String, Value)| self.rows.get(key) != Some(row);
        let changed: Vec<(String, Value)> = page.rows.into_iter().filter(is_new).collect();
        if !gone.is_empty() {
            self.rows.retain(|key, _| !gone.contains(key));
            messages.push_back(Message::of("gone", gone.into()));
        }
        if !changed.is_empty() {
            let rows: Vec<Value> = changed.iter().map(|(_, row)| row.clone()).collect();
            messages.push_back(Message::of("rows", rows.into()));
            self.rows.extend(changed);
        }
        if let Some(total) = page.total.filter(|total| self.total != Some(*total)) {
            self.total = Some(total);
            messages.push_back(Message::of("total", total.into()));
        }
        messages
    }
}

async fn look(asked: Asked) -> Result<Response, Trouble> {
    let list: List = asked.query.must("list")?;
    let changes = asked.shared.lookout.changes();
    let (mut told, page) = (Told::default(), list.rows(&asked).await?);
    let mut first = told.update(page);
    if told.rows.is_empty() {
        // Send an empty list too, so that the viewer knows that it has loaded.
        first.push_front(Message::of("rows", Value::Array(Vec::new())));
    }
    let begun = (asked.clone(), told, changes);
    let later = unfold(begun, move |(asked, mut told, mut changes)| async move {
        wait(&mut changes).await;
        // On an error, end the stream. The viewer reconnects, and gets the error as the response.
        let page = list.rows(&asked).await.ok()?;
        Some((iter(told.update(page)), (asked, told, changes)))
    });
    asked.stream(iter(first).chain(later.flatten()).boxed())
}

/// Waits for the refresh interval, or until shortly after a change through this server.
async fn wait(changes: &mut watch::Receiver<u64>) {
    if let Ok(Ok(())) = timeout(PAUSE, changes.changed()).await {
        sleep(CHANGE_PAUSE).await;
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
    fn only_what_changes_is_told() {
        let mut told = Told::default();
        let mut update = |rows: &[(&str, u8)], total| -> Vec<(&str, String)> {
            let messages = told.update(page(rows, total)).into_iter();
            messages.filter_map(|message| Some((message.event?, message.data.to_string()))).collect()
        };
        assert_eq!(update(&[("a", 1), ("b", 1)], 2), [("rows", "[1,1]".into()), ("total", "2".into())]);
        assert_eq!(update(&[("a", 1), ("b", 1)], 2), []);
        assert_eq!(update(&[("a", 1), ("b", 2)], 2), [("rows", "[2]".into())]);
        let changed = [("gone", r#"["a"]"#.into()), ("rows", "[3]".into())];
        assert_eq!(update(&[("b", 2), ("c", 3)], 2), changed);
    }
}
