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

use crate::asked::Asked;
use crate::route::{Route, optional};
use crate::stream::Message;

/// The maximum number of past events to fetch from each node.
const NEWEST: u32 = 1_000;

/// How long events are batched before they are sorted and sent.
const GATHERED_FOR: Duration = Duration::from_millis(100);

/// How long a poll waits for a new event.
const WAIT: Duration = Duration::from_secs(20);

/// The interval for refreshing the list of control nodes.
const MEMBERS_PAUSE: Duration = Duration::from_secs(5);

/// The backoff before polling a node that did not respond. `UPGRADE_BACKOFF` applies to one that is too old
/// for the request.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const UPGRADE_PAUSE: Duration = Duration::from_secs(60);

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
    |asked| Box::pin(events(asked)),
)];

type Answer = (NodeId, Result<EventPage, Failure>);

/// The state of one event stream, which polls every control node from its own cursor.
struct Following {
    client: Client,
    calls: Calls,
    /// If set, only this node's events are streamed, starting after this event number.
    alone: Option<(NodeId, u64)>,
    within: Duration,
    goes_on: bool,
    began: Instant,
    after: BTreeMap<NodeId, u64>,
    members: BTreeSet<NodeId>,
    asked: BTreeSet<NodeId>,
    asking: FuturesUnordered<BoxFuture<'static, Answer>>,
    gathered: Vec<(Boot, Vec<ToldEvent>)>,
    /// When the current batch is due to be sent, or `None` if it is empty.
    tell_at: Option<Instant>,
    repeats: Repeats,
    looks: tokio::time::Interval,
}

impl Following {
    async fn new(asked: &Asked) -> Result<Self, Trouble> {
        let (mut client, calls) = asked.both().await?;
        let (within, alone) = match asked.query.one("since")? {
            Some(Since::Number(number)) => (Duration::ZERO, Some((client.status().await?.node.node, number))),
            Some(Since::Span(span)) => (span, None),
            Some(Since::Time(unix_ms)) => {
                (Duration::from_millis(SystemWallClock.unix_ms().saturating_sub(unix_ms)), None)
            }
            None => (Duration::ZERO, None),
        };
        let mut following = Self {
            client,
            calls,
            after: alone.iter().cloned().collect(),
            alone,
            within,
            goes_on: asked.query.one("follow")?.unwrap_or(true),
            began: Instant::now(),
            members: BTreeSet::new(),
            asked: BTreeSet::new(),
            asking: FuturesUnordered::new(),
            gathered: Vec::new(),
            tell_at: None,
            repeats: Repeats::default(),
            looks: interval(MEMBERS_PAUSE),
        };
        following.looks.tick().await;
        following.look().await?;
        Ok(following)
    }

    /// Refreshes the list of control nodes, and starts polling those that have no poll in flight.
    async fn look(&mut self) -> Result<(), Trouble> {
        let status = self.client.status().await?;
        let lives = |liveness| matches!(liveness, Liveness::Alive | Liveness::Suspect);
        self.members = match (&self.alone, &status.part) {
            (Some((node, _)), _) => BTreeSet::from([node.clone()]),
            (None, Part::Control(control)) => {
                let members = control.members.iter().filter(|member| lives(member.liveness));
                members.map(|member| member.node.node.clone()).collect()
            }
            (None, Part::Worker(_)) => BTreeSet::new(),
        };
        for node in self.members.difference(&self.asked).cloned().collect::<Vec<_>>() {
            self.ask(node, Duration::ZERO);
        }
        Ok(())
    }

    fn ask(&mut self, node: NodeId, pause: Duration) {
        self.asked.insert(node.clone());
        let (calls, after) = (self.calls.clone(), self.after.get(&node).copied());
        let (within, began, goes_on) = (self.within, self.began, self.goes_on);
        self.asking.push(Box::pin(async move {
            sleep(pause).await;
            let wait = if goes_on && after.is_some() { WAIT } else { Duration::ZERO };
            let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
            let mut asked = EventsAsked { wait_ms, ..EventsAsked::default() };
            match after {
                Some(after) => asked.after = after,
                None => {
                    let within = within + began.elapsed();
                    asked.within_ms = Some(u64::try_from(within.as_millis()).unwrap_or(u64::MAX));
                    asked.newest = Some(NEWEST);
                }
            }
            let answer = calls.events_of(&node, asked).await;
            (node, answer)
        }));
    }

    fn take(&mut self, node: NodeId, answer: Result<EventPage, Failure>) {
        self.asked.remove(&node);
        let (goes_on, pause) = match answer {
            Ok(page) => {
                self.after.insert(node.clone(), page.through);
                if !page.events.is_empty() {
                    self.tell_at.get_or_insert_with(|| Instant::now() + GATHERED_FOR);
                    self.gathered.push((page.node, page.events));
                }
                (self.goes_on || page.more, Duration::ZERO)
            }
            Err(failure) if failure.kind == FailureKind::NotUnderstood => (self.goes_on, UPGRADE_PAUSE),
            Err(_) => (self.goes_on, RETRY_PAUSE),
        };
        // A node that is no longer a live member is polled again when it returns.
        if goes_on && self.members.contains(&node) {
            self.ask(node, pause);
        }
    }

    /// Waits for the next batch of messages. Returns `None` at the end of the stream.
    async fn next(&mut self) -> Option<VecDeque<Message>> {
        loop {
            let tell_at = self.tell_at;
            tokio::select! {
                biased;
                () = async { sleep_until(tell_at.unwrap_or_else(Instant::now)).await }, if tell_at.is_some() => {
                    return Some(self.told());
                }
                Some((node, answer)) = self.asking.next() => self.take(node, answer),
                _ = self.looks.tick(), if self.goes_on => self.look().await.ok()?,
                else => return (!self.gathered.is_empty()).then(|| self.told()),
            }
        }
    }

    /// Returns the batched events as messages, in time order and without duplicates.
    fn told(&mut self) -> VecDeque<Message> {
        self.tell_at = None;
        let (mut merge, mut tellers) = (Merge::default(), Vec::<Boot>::new());
        let mut sources: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (boot, events) in self.gathered.drain(..) {
            let source = *sources.entry(boot.node.clone()).or_insert_with(|| {
                tellers.push(boot);
                merge.source()
            });
            merge.add(source, events);
        }
        sources.values().for_each(|source| merge.end(*source));
        let mut messages = VecDeque::new();
        while let Some((at, event)) = merge.take_next() {
            let is_alone = self.alone.is_some();
            if is_alone || !self.repeats.is_repeat(&tellers[at], &event.kind) {
                messages.push_back(Message::new(told_event(&tellers[at], &event, !is_alone)));
            }
        }
        messages
    }
}

async fn events(asked: Asked) -> Result<Response, Trouble> {
    let following = Following::new(&asked).await?;
    let told = unfold(following, |mut following| async move {
        let messages = following.next().await?;
        Some((iter(messages), following))
    });
    asked.stream(told.flatten().boxed())
}
