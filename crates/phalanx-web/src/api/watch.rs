//! The route that streams a page of a list, followed by the changes to it.

use std::collections::VecDeque;
use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use phalanx_base::sorted::SortedMap;
use phalanx_operator::api::{Context, Spec};
use phalanx_operator::forms::ApiError;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::overview::CACHE_AGE;
use crate::query::Query;
use crate::request::{ApiRequest, with_notices};
use crate::route::{Endpoint, Handler, Media, Route, read_route};
use crate::stream::Message;

/// The interval for refreshing a list, which matches how often workers report.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The delay before a watched list is refreshed after a change was made through this node. Most changes take
/// effect within this delay.
const CHANGE_DELAY: Duration = Duration::from_millis(200);

/// Stream a page of a list and its changes: `rows` events have new and changed rows, `gone` events the keys of
/// removed rows, `total` events the row count, and `silent` events the nodes whose rows are missing because
/// they do not respond. A `stale` event is true when the node has lost its quorum, and false when it is back.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(
    dead_code,
    reason = "the filters are passed on to the list's operation, and declared here to document them"
)]
pub(super) struct WatchList {
    /// The list to watch: nodes, tasks or jobs. The other parameters are those of that list's route.
    list: String,
    /// For nodes and tasks: a selector that the node's labels must match.
    r#where: Option<String>,
    /// Only rows in this state.
    status: Option<String>,
    /// For nodes: only workers that this control node hosts.
    owner: Option<String>,
    /// For tasks: only tasks on this worker.
    node: Option<String>,
    /// For tasks and jobs: only those of this job class.
    class: Option<String>,
    /// For tasks: include finished tasks.
    all: Option<bool>,
    /// The pagination cursor: only rows that sort after this name.
    after: Option<String>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    limit: Option<usize>,
}

/// One page of a list.
#[derive(Default)]
struct Rows {
    /// The rows with their keys.
    rows: Vec<(String, Value)>,
    /// The row count of all pages.
    total: Option<usize>,
    silent: Vec<Value>,
    is_stale: bool,
}

/// Returns the page of the list at `path` that the query selects.
async fn rows(cx: &Context, path: &str, query: &Query) -> Result<Rows, ApiError> {
    let key =
        [("nodes", "node"), ("tasks", "task"), ("jobs", "name")].into_iter().find(|(list, _)| *list == path);
    let (Some((_, key)), Some((Route { spec, handler: Handler::Operation(entry), .. }, schema))) =
        (key, read_route(path))
    else {
        return Err(ApiError::usage("list: use nodes, tasks or jobs"));
    };
    let parameters = query.known_to(schema).to_json(spec, schema)?;
    let (body, notices) = with_notices(cx.clone(), |cx| entry.invoke(cx, parameters)).await;
    let body = body?;
    let rows = body.get(path).unwrap_or(&body).as_array().into_iter().flatten();
    let rows = rows.filter_map(|row| Some((row[key].as_str()?.to_owned(), row.clone()))).collect();
    let silent = body["silent"].as_array().cloned().unwrap_or_default();
    Ok(Rows { rows, total: notices.page.total, silent, is_stale: notices.is_stale })
}

/// The rows and total that were last sent to a viewer.
#[derive(Default)]
struct SentState {
    rows: SortedMap<String, Value>,
    total: Option<usize>,
    silent: Vec<Value>,
    is_stale: bool,
}

impl SentState {
    /// Records a page as sent, and returns the messages for its differences from the previous one.
    fn update(&mut self, Rows { rows, total, silent, is_stale }: Rows) -> VecDeque<Message> {
        let mut messages = VecDeque::new();
        if std::mem::replace(&mut self.is_stale, is_stale) != is_stale {
            messages.push_back(Message::with_event("stale", is_stale.into()));
        }
        if self.silent != silent {
            self.silent.clone_from(&silent);
            messages.push_back(Message::with_event("silent", silent.into()));
        }
        let keys: Vec<String> = rows.iter().map(|(key, _)| key.clone()).collect();
        let gone: Vec<String> = self.rows.keys().filter(|key| !keys.contains(key)).cloned().collect();
        let is_new = |(key, row): &(String, Value)| self.rows.get(key) != Some(row);
        let changed: Vec<(String, Value)> = rows.into_iter().filter(is_new).collect();
        if !gone.is_empty() {
            self.rows.retain(|key, _| !gone.contains(key));
            messages.push_back(Message::with_event("gone", gone.into()));
        }
        if !changed.is_empty() {
            let rows: Vec<Value> = changed.iter().map(|(_, row)| row.clone()).collect();
            messages.push_back(Message::with_event("rows", rows.into()));
            self.rows.extend(changed);
        }
        if let Some(total) = total.filter(|total| self.total != Some(*total)) {
            self.total = Some(total);
            messages.push_back(Message::with_event("total", total.into()));
        }
        messages
    }
}

impl Endpoint for WatchList {
    const SPEC: Spec = Spec::get("watch_list", "watch");
    const MEDIA: Media = Media::Events;
    type Response = Value;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        let (cx, list) = (request.cx.clone().with_cache_age(CACHE_AGE), self.list.trim().to_lowercase());
        let (changes, mut sent) = (cx.changes(), SentState::default());
        let mut first = sent.update(rows(&cx, &list, &request.query).await?);
        if sent.rows.is_empty() {
            // Send an empty list too, so that the viewer knows that it has loaded.
            first.push_front(Message::with_event("rows", Value::Array(Vec::new())));
        }
        let state = (cx, list, request.query.clone(), sent, changes);
        let later = unfold(state, |(cx, list, query, mut sent, mut changes)| async move {
            wait(&mut changes).await;
            // On an error, end the stream. The viewer reconnects, and gets the error as the response.
            let page = rows(&cx, &list, &query).await.ok()?;
            Some((iter(sent.update(page)), (cx, list, query, sent, changes)))
        });
        request.stream(iter(first).chain(later.flatten()).boxed())
    }
}

/// Waits until the refresh interval has passed. Returns earlier, after a short delay, if someone makes a
/// change through this node.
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
    fn unreachable_nodes_are_reported_until_they_respond() {
        let mut sent = SentState::default();
        let mut update =
            |silent: &[Value]| Vec::from(sent.update(Rows { silent: silent.to_vec(), ..Rows::default() }));
        for silent in [vec![Value::from("c2")], Vec::new()] {
            assert_eq!(update(&silent), [Message::with_event("silent", silent.clone().into())]);
            assert_eq!(update(&silent), []);
        }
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
