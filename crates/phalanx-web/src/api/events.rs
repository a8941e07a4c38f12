//! The event stream route, which merges the past and live events of all control nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, iter, unfold};
use phalanx::{NodeId, SystemWallClock, WallClock};
use phalanx_operator::api::topics::{down_controls, live_controls};
use phalanx_operator::api::{Context, Spec, Text};
use phalanx_operator::forms::{ApiError, Deduplicator, EventView, ReorderBuffer, Since};
use phalanx_operator::{Calls, EventPage, EventsAsked, Failure, FailureKind};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::{Instant, interval, sleep};

use crate::request::ApiRequest;
use crate::route::{Endpoint, Media};
use crate::stream::Message;

/// The maximum number of past events to fetch from each node.
const HISTORY_MAX: u32 = 1_000;

/// How long a poll waits for a new event.
const WAIT: Duration = Duration::from_secs(20);

/// The interval for refreshing the list of control nodes.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);

/// The backoff before polling a node that did not respond. `UPGRADE_BACKOFF` applies to one that is too old
/// for the request.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);
const UPGRADE_BACKOFF: Duration = Duration::from_secs(60);

/// Stream past and new cluster events in time order, without duplicates. A message of the type `silent` names
/// the control nodes whose events are missing, whenever that list changes.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamEvents {
    /// A duration such as 10m, a time, or an event number of the serving node. By default, only new events are
    /// sent.
    since: Option<Text<Since>>,
    /// Set to false to end the stream after the past events. Defaults to true.
    follow: Option<bool>,
}

impl Endpoint for StreamEvents {
    const SPEC: Spec = Spec::get("stream_events", "events");
    const MEDIA: Media = Media::Events;
    type Response = EventView;

    async fn respond(self, request: ApiRequest) -> Result<Response, ApiError> {
        let follower = EventFollower::new(&request.cx, self).await?;
        let batches = unfold(follower, |mut follower| async move {
            let messages = follower.next().await?;
            Some((iter(messages), follower))
        });
        request.stream(batches.flatten().boxed())
    }
}

type PollResult = (NodeId, Result<EventPage, Failure>);

/// The state of one event stream, which polls every control node from its own cursor.
struct EventFollower {
    cx: Context,
    calls: Calls,
    /// If set, only this node's events are streamed, starting after this event number.
    single_node: Option<(NodeId, u64)>,
    within: Duration,
    follow: bool,
    began: Instant,
    after: BTreeMap<NodeId, u64>,
    members: BTreeSet<NodeId>,
    polled: BTreeSet<NodeId>,
    /// The control nodes that are down or did not respond, and the list that the client has last received.
    silent: BTreeSet<NodeId>,
    reported_silent: BTreeSet<NodeId>,
    polls: FuturesUnordered<BoxFuture<'static, PollResult>>,
    buffer: ReorderBuffer,
    deduplicator: Deduplicator,
    refresh_timer: tokio::time::Interval,
}

impl EventFollower {
    async fn new(cx: &Context, request: StreamEvents) -> Result<Self, ApiError> {
        let calls = cx.calls().await?;
        let (within, single_node) = match request.since.map(|since| since.0) {
            Some(Since::Number(number)) => (Duration::ZERO, Some((cx.status().await?.node.node, number))),
            Some(Since::Span(span)) => (span, None),
            Some(Since::Time(unix_ms)) => {
                (Duration::from_millis(SystemWallClock.unix_ms().saturating_sub(unix_ms)), None)
            }
            None => (Duration::ZERO, None),
        };
        let mut follower = Self {
            cx: cx.clone(),
            calls,
            after: single_node.iter().cloned().collect(),
            single_node,
            within,
            follow: request.follow.unwrap_or(true),
            began: Instant::now(),
            members: BTreeSet::new(),
            polled: BTreeSet::new(),
            silent: BTreeSet::new(),
            reported_silent: BTreeSet::new(),
            polls: FuturesUnordered::new(),
            buffer: ReorderBuffer::default(),
            deduplicator: Deduplicator::default(),
            refresh_timer: interval(MEMBERS_INTERVAL),
        };
        follower.refresh_timer.tick().await;
        follower.refresh_members().await?;
        Ok(follower)
    }

    /// Refreshes the list of control nodes, and starts polling those that have no poll in flight.
    async fn refresh_members(&mut self) -> Result<(), ApiError> {
        let status = self.cx.status().await?;
        let down = if self.single_node.is_none() { down_controls(&status) } else { Vec::new() };
        self.members = match &self.single_node {
            Some((node, _)) => BTreeSet::from([node.clone()]),
            None => live_controls(status).into_iter().collect(),
        };
        self.silent.retain(|node| self.members.contains(node));
        self.silent.extend(down);
        for node in self.members.difference(&self.polled).cloned().collect::<Vec<_>>() {
            self.start_poll(node, Duration::ZERO);
        }
        Ok(())
    }

    fn start_poll(&mut self, node: NodeId, backoff: Duration) {
        self.polled.insert(node.clone());
        let (calls, after) = (self.calls.clone(), self.after.get(&node).copied());
        let (within, began, follow) = (self.within, self.began, self.follow);
        self.polls.push(Box::pin(async move {
            sleep(backoff).await;
            let wait = if follow && after.is_some() { WAIT } else { Duration::ZERO };
            let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
            let mut query = EventsAsked { wait_ms, ..EventsAsked::default() };
            match after {
                Some(after) => query.after = after,
                None => {
                    let within = within + began.elapsed();
                    query.within_ms = Some(u64::try_from(within.as_millis()).unwrap_or(u64::MAX));
                    query.newest = Some(HISTORY_MAX);
                }
            }
            let result = calls.events_of(&node, query).await;
            (node, result)
        }));
    }

    fn handle_result(&mut self, node: NodeId, result: Result<EventPage, Failure>) {
        self.polled.remove(&node);
        match result.is_ok() {
            true => self.silent.remove(&node),
            false => self.silent.insert(node.clone()),
        };
        let (follow, backoff) = match result {
            Ok(page) => {
                self.after.insert(node.clone(), page.through);
                self.buffer.add(&page.node, page.events);
                (self.follow || page.more, Duration::ZERO)
            }
            Err(failure) if failure.kind == FailureKind::NotUnderstood => (self.follow, UPGRADE_BACKOFF),
            Err(_) => (self.follow, RETRY_BACKOFF),
        };
        // A node that is no longer a live member is polled again when it returns.
        if follow && self.members.contains(&node) {
            self.start_poll(node, backoff);
        }
    }

    /// Waits for the next batch of messages. Returns `None` at the end of the stream.
    async fn next(&mut self) -> Option<Vec<Message>> {
        loop {
            if self.silent != self.reported_silent {
                self.reported_silent.clone_from(&self.silent);
                let silent: Vec<&str> = self.silent.iter().map(NodeId::as_str).collect();
                return Some(vec![Message::with_event("silent", serde_json::json!({"silent": silent}))]);
            }
            tokio::select! {
                biased;
                () = self.buffer.due(), if !self.buffer.is_empty() => return Some(self.flush()),
                Some((node, result)) = self.polls.next() => self.handle_result(node, result),
                _ = self.refresh_timer.tick(), if self.follow => self.refresh_members().await.ok()?,
                else => return None,
            }
        }
    }

    /// Returns the batched events as messages, in time order and without duplicates.
    fn flush(&mut self) -> Vec<Message> {
        let is_merged = self.single_node.is_none();
        let events = self.buffer.drain();
        events
            .filter(|(reporter, event)| !(is_merged && self.deduplicator.is_duplicate(reporter, &event.kind)))
            .map(|(reporter, event)| Message::new(EventView::reported(&reporter, &event, is_merged)))
            .collect()
    }
}
