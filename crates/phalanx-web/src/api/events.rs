//! The event stream route, which merges the past and live events of all control nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use axum::response::Response;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, iter, unfold};
use phalanx::{Boot, NodeId, SystemWallClock, WallClock};
use phalanx_operator::forms::{Merge, Repeats, Since, Trouble, told_event};
use phalanx_operator::{
    Calls, Client, EventPage, EventsAsked, Failure, FailureKind, Liveness, Part, ToldEvent,
};
use tokio::time::{Instant, interval, sleep, sleep_until};

use crate::request::ApiRequest;
use crate::route::{Route, optional};
use crate::stream::Message;

/// The maximum number of past events to fetch from each node.
const HISTORY_MAX: u32 = 1_000;

/// How long events are batched before they are sorted and sent.
const BATCH_WINDOW: Duration = Duration::from_millis(100);

/// How long a poll waits for a new event.
const WAIT: Duration = Duration::from_secs(20);

/// The interval for refreshing the list of control nodes.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);

/// The backoff before polling a node that did not respond. `UPGRADE_BACKOFF` applies to one that is too old
/// for the request.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);
const UPGRADE_BACKOFF: Duration = Duration::from_secs(60);

pub(super) const ROUTES: &[Route] = &[Route::get(
    "events",
    "Stream past and new cluster events in time order, without duplicates",
    &[
        optional(
            "since",
            "A duration such as 10m, a time, or an event number of the serving node. By default, only \
             new events are sent",
        ),
        optional("follow", "Set to false to end the stream after the past events"),
    ],
    "data: {\"number\": 7, \"time\": \"2026-05-01T12:00:00.000Z\", \"event\": \"up\", \"node\": \"control-2\", \"told_by\": \"control-1\"}",
    |request| Box::pin(events(request)),
)];

type PollResult = (NodeId, Result<EventPage, Failure>);

/// The state of one event stream, which polls every control node from its own cursor.
struct EventFollower {
    client: Client,
    calls: Calls,
    /// If set, only this node's events are streamed, starting after this event number.
    single_node: Option<(NodeId, u64)>,
    within: Duration,
    follow: bool,
    began: Instant,
    after: BTreeMap<NodeId, u64>,
    members: BTreeSet<NodeId>,
    polled: BTreeSet<NodeId>,
    polls: FuturesUnordered<BoxFuture<'static, PollResult>>,
    batch: Vec<(Boot, Vec<ToldEvent>)>,
    /// When the current batch is due to be sent, or `None` if it is empty.
    flush_at: Option<Instant>,
    repeats: Repeats,
    refresh_timer: tokio::time::Interval,
}

impl EventFollower {
    async fn new(request: &ApiRequest) -> Result<Self, Trouble> {
        let (mut client, calls) = request.client_and_calls().await?;
        let (within, single_node) = match request.query.one("since")? {
            Some(Since::Number(number)) => (Duration::ZERO, Some((client.status().await?.node.node, number))),
            Some(Since::Span(span)) => (span, None),
            Some(Since::Time(unix_ms)) => {
                (Duration::from_millis(SystemWallClock.unix_ms().saturating_sub(unix_ms)), None)
            }
            None => (Duration::ZERO, None),
        };
        let mut follower = Self {
            client,
            calls,
            after: single_node.iter().cloned().collect(),
            single_node,
            within,
            follow: request.query.one("follow")?.unwrap_or(true),
            began: Instant::now(),
            members: BTreeSet::new(),
            polled: BTreeSet::new(),
            polls: FuturesUnordered::new(),
            batch: Vec::new(),
            flush_at: None,
            repeats: Repeats::default(),
            refresh_timer: interval(MEMBERS_INTERVAL),
        };
        follower.refresh_timer.tick().await;
        follower.refresh_members().await?;
        Ok(follower)
    }

    /// Refreshes the list of control nodes, and starts polling those that have no poll in flight.
    async fn refresh_members(&mut self) -> Result<(), Trouble> {
        let status = self.client.status().await?;
        let is_live = |liveness| matches!(liveness, Liveness::Alive | Liveness::Suspect);
        self.members = match (&self.single_node, &status.part) {
            (Some((node, _)), _) => BTreeSet::from([node.clone()]),
            (None, Part::Control(control)) => {
                let members = control.members.iter().filter(|member| is_live(member.liveness));
                members.map(|member| member.node.node.clone()).collect()
            }
            (None, Part::Worker(_)) => BTreeSet::new(),
        };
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
        let (follow, backoff) = match result {
            Ok(page) => {
                self.after.insert(node.clone(), page.through);
                if !page.events.is_empty() {
                    self.flush_at.get_or_insert_with(|| Instant::now() + BATCH_WINDOW);
                    self.batch.push((page.node, page.events));
                }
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
    async fn next(&mut self) -> Option<VecDeque<Message>> {
        loop {
            let flush_at = self.flush_at;
            tokio::select! {
                biased;
                () = async { sleep_until(flush_at.unwrap_or_else(Instant::now)).await }, if flush_at.is_some() => {
                    return Some(self.flush());
                }
                Some((node, result)) = self.polls.next() => self.handle_result(node, result),
                _ = self.refresh_timer.tick(), if self.follow => self.refresh_members().await.ok()?,
                else => return (!self.batch.is_empty()).then(|| self.flush()),
            }
        }
    }

    /// Returns the batched events as messages, in time order and without duplicates.
    fn flush(&mut self) -> VecDeque<Message> {
        self.flush_at = None;
        let (mut merge, mut reporters) = (Merge::default(), Vec::<Boot>::new());
        let mut sources: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (boot, events) in self.batch.drain(..) {
            let source = *sources.entry(boot.node.clone()).or_insert_with(|| {
                reporters.push(boot);
                merge.source()
            });
            merge.add(source, events);
        }
        sources.values().for_each(|source| merge.end(*source));
        let mut messages = VecDeque::new();
        while let Some((at, event)) = merge.take_next() {
            let is_single_node = self.single_node.is_some();
            if is_single_node || !self.repeats.is_repeat(&reporters[at], &event.kind) {
                messages.push_back(Message::new(told_event(&reporters[at], &event, !is_single_node)));
            }
        }
        messages
    }
}

async fn events(request: ApiRequest) -> Result<Response, Trouble> {
    let follower = EventFollower::new(&request).await?;
    let batches = unfold(follower, |mut follower| async move {
        let messages = follower.next().await?;
        Some((iter(messages), follower))
    });
    request.stream(batches.flatten().boxed())
}
