//! Fetches the past events of a cluster's nodes page by page and merges them. At most one page per node is
//! held in memory.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use phalanx::{Boot, NodeId};
use phalanx_operator::forms::{Merge, Window};
use phalanx_operator::{
    AskError, Calls, Client, EventStream, EventsAsked, Liveness, Part, Status, Told, ToldEvent,
};

use crate::exit::{Exit, Failure};

/// Maximum number of events read from the connected node's stream in one batch.
const BATCH_SIZE: usize = 1_024;

/// Number of extra events requested from each node on top of the requested limit, because some of a node's
/// events may duplicate another node's.
const REPEATS_EXPECTED: u64 = 256;

/// Selects the past events to fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct EventFilter {
    /// If set, selects only the events of the node that the CLI is connected to, starting after the event
    /// with this number.
    pub(super) number: Option<u64>,
    /// Only events from this time on, by this machine's clock. 0 selects all events.
    pub(super) from_unix_ms: u64,
    /// The current time by this machine's clock.
    pub(super) unix_ms: u64,
    /// If set, selects only this many of the most recent events.
    pub(super) newest: Option<u64>,
}

/// A merged stream of the past events of all control nodes.
pub(super) struct History {
    filter: EventFilter,
    calls: Option<Calls>,
    sources: Vec<EventSource>,
    merge: Merge,
    /// The nodes that have already been reported as unreachable.
    unreachable: BTreeSet<NodeId>,
}

struct EventSource {
    boot: Boot,
    transport: Transport,
    /// The number of the last event received from this node.
    after: Option<u64>,
}

enum Transport {
    /// The events come from the node that the CLI is connected to, which streams them directly.
    Stream(Box<EventStream>, Window),
    /// Another control node's events are fetched page by page through the connected node.
    Pages,
}

/// Returns the live control nodes other than the connected one. Calls `on_unreachable` for each that is down.
pub(super) fn others(status: &Status, mut on_unreachable: impl FnMut(&NodeId, &str)) -> Vec<Boot> {
    let Part::Control(control) = &status.part else { return Vec::new() };
    let mut others = Vec::new();
    for member in control.members.iter().filter(|member| member.node.node != status.node.node) {
        match member.liveness {
            Liveness::Alive | Liveness::Suspect => others.push(member.node.clone()),
            Liveness::Down => on_unreachable(&member.node.node, "it is down"),
            Liveness::Left => {}
        }
    }
    others
}

/// Warns that a node's events are missing, once per node.
pub(super) fn warn_unreachable(unreachable: &mut BTreeSet<NodeId>, node: &NodeId, reason: &str) {
    if unreachable.insert(node.clone()) {
        errln!("phalanx: {node} did not respond, so its events are missing: {reason}");
    }
}

impl History {
    pub(super) async fn query(client: &mut Client, filter: EventFilter) -> Result<Self, Failure> {
        let status = client.status().await?;
        let mut merge = Merge::default();
        let stream = client.another().await?.events(Some(filter.number.unwrap_or(0))).await?;
        let route = Transport::Stream(Box::new(stream), Window::new(filter.from_unix_ms));
        let mut sources = vec![EventSource { boot: status.node.clone(), transport: route, after: None }];
        merge.source();
        let mut unreachable = BTreeSet::new();
        let mut others = match filter.number {
            Some(_) => Vec::new(),
            None => others(&status, |node, reason| warn_unreachable(&mut unreachable, node, reason)),
        };
        let mut calls = None;
        if !others.is_empty() {
            match client.calls().await {
                Ok(route) => calls = Some(route),
                Err(error) => {
                    let reason = error.to_string();
                    others.drain(..).for_each(|boot| warn_unreachable(&mut unreachable, &boot.node, &reason));
                }
            }
        }
        for boot in others {
            merge.source();
            sources.push(EventSource { boot, transport: Transport::Pages, after: None });
        }
        Ok(Self { filter, calls, sources, merge, unreachable })
    }

    /// Returns the next event and the node that reported it, or `None` after the last event.
    pub(super) async fn next(&mut self) -> Result<Option<(Boot, ToldEvent)>, Failure> {
        loop {
            if let Some((at, event)) = self.merge.take_next() {
                return Ok(Some((self.sources[at].boot.clone(), event)));
            }
            let (merge, filter, calls) = (&self.merge, self.filter, self.calls.as_ref());
            let lacking = self.sources.iter_mut().enumerate().filter(|(at, _)| merge.lacks(*at));
            let requests = lacking.map(|(at, source)| async move { (at, source.fetch(filter, calls).await) });
            let fetched = join_all(requests).await;
            if fetched.is_empty() {
                return Ok(None);
            }
            for (at, fetched) in fetched {
                match fetched {
                    Ok((events, is_over)) => {
                        self.merge.add(at, events);
                        if is_over {
                            self.merge.end(at);
                        }
                    }
                    // Source 0 is the connected node, through which all the others are reached.
                    Err(failure) if at == 0 => return Err(failure),
                    Err(failure) => {
                        warn_unreachable(
                            &mut self.unreachable,
                            &self.sources[at].boot.node,
                            &failure.to_string(),
                        );
                        self.merge.end(at);
                    }
                }
            }
        }
    }

    /// Takes the set of nodes that have already been reported as unreachable.
    pub(super) fn take_unreachable(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.unreachable)
    }

    /// Returns the number of the last event received from each node.
    pub(super) fn cursors(self) -> impl Iterator<Item = (NodeId, u64)> {
        self.sources.into_iter().filter_map(|source| Some((source.boot.node, source.after?)))
    }
}

impl EventSource {
    /// Fetches this node's next batch of events. Also returns whether the batch is the last one.
    async fn fetch(
        &mut self,
        filter: EventFilter,
        calls: Option<&Calls>,
    ) -> Result<(Vec<ToldEvent>, bool), Failure> {
        if let Transport::Stream(stream, window) = &mut self.transport {
            let mut events = Vec::new();
            while events.len() < BATCH_SIZE {
                match stream.next().await? {
                    Some(Told::Event(event)) => {
                        self.after = Some(event.number);
                        events.extend(window.take(event));
                    }
                    Some(Told::CaughtUp) => {
                        self.after.get_or_insert(filter.number.unwrap_or(0));
                        events.extend(window.end());
                        return Ok((events, true));
                    }
                    None => return Err(Failure::new(Exit::Unreachable, "the node has shut down")),
                }
            }
            return Ok((events, false));
        }
        let Some(calls) = calls else { return Ok((Vec::new(), true)) };
        let newest = filter.newest.map(|newest| newest.saturating_add(REPEATS_EXPECTED));
        let request = match self.after {
            None => EventsAsked {
                within_ms: (filter.from_unix_ms > 0)
                    .then(|| filter.unix_ms.saturating_sub(filter.from_unix_ms)),
                newest: newest.map(|newest| u32::try_from(newest).unwrap_or(u32::MAX)),
                ..EventsAsked::default()
            },
            Some(after) => EventsAsked { after, ..EventsAsked::default() },
        };
        let page = calls.events_of(&self.boot.node, request).await;
        let page = page.map_err(|error| Failure::from(AskError::Failed(error)).wrap(Failure::to_string))?;
        (self.boot, self.after) = (page.node, Some(page.through));
        Ok((page.events, !page.more))
    }
}
