//! Fetches the past events of a cluster's nodes page by page and merges them. At most one page per node is
//! held in memory.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use phalanx::{Boot, NodeId};
use phalanx_operator::forms::{Merge, Window};
use phalanx_operator::{Calls, Client, EventStream, EventsAsked, Liveness, Part, Status, Told, ToldEvent};

use crate::exit::{Exit, Failure};

/// Maximum number of events read from the connected node's stream in one batch.
const TAKEN_AT_ONCE: usize = 1_024;

/// Number of events requested from each node beyond the limit, because some may duplicate another node's
/// events.
const REPEATS_EXPECTED: u64 = 256;

/// Selects the past events to fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    /// Only the connected node's events after the event with this number.
    pub(super) number: Option<u64>,
    /// Only events from this time on, by this machine's clock. 0 selects all events.
    pub(super) from_unix_ms: u64,
    /// The current time by this machine's clock.
    pub(super) unix_ms: u64,
    /// Only this many of the most recent events.
    pub(super) newest: Option<u64>,
}

/// A merged stream of the past events of all control nodes.
pub(super) struct History {
    wanted: Wanted,
    calls: Option<Calls>,
    tellers: Vec<Teller>,
    merge: Merge,
    /// The nodes that have already been reported as unreachable.
    away: BTreeSet<NodeId>,
}

struct Teller {
    boot: Boot,
    way: Way,
    /// The number of the last event received from this node.
    after: Option<u64>,
}

enum Way {
    /// The connected node streams its own events.
    Stream(Box<EventStream>, Window),
    /// Another control node's events are fetched page by page through the connected node.
    Pages,
}

/// Returns the live control nodes other than the connected one. Calls `on_unreachable` for each that is down.
pub(super) fn others(status: &Status, mut is_away: impl FnMut(&NodeId, &str)) -> Vec<Boot> {
    let Part::Control(control) = &status.part else { return Vec::new() };
    let mut others = Vec::new();
    for member in control.members.iter().filter(|member| member.node.node != status.node.node) {
        match member.liveness {
            Liveness::Alive | Liveness::Suspect => others.push(member.node.clone()),
            Liveness::Down => is_away(&member.node.node, "it is down"),
            Liveness::Left => {}
        }
    }
    others
}

/// Warns that a node's events are missing, once per node.
pub(super) fn complain(away: &mut BTreeSet<NodeId>, node: &NodeId, why: &str) {
    if away.insert(node.clone()) {
        say!("phalanx: {node} did not respond, so its events are missing: {why}");
    }
}

impl History {
    pub(super) async fn ask(client: &mut Client, wanted: Wanted) -> Result<Self, Failure> {
        let status = client.status().await?;
        let mut merge = Merge::default();
        let stream = client.another().await?.events(Some(wanted.number.unwrap_or(0))).await?;
        let way = Way::Stream(Box::new(stream), Window::new(wanted.from_unix_ms));
        let mut tellers = vec![Teller { boot: status.node.clone(), way, after: None }];
        merge.source();
        let mut away = BTreeSet::new();
        let mut others = match wanted.number {
            Some(_) => Vec::new(),
            None => others(&status, |node, why| complain(&mut away, node, why)),
        };
        let mut calls = None;
        if !others.is_empty() {
            match client.calls().await {
                Ok(way) => calls = Some(way),
                Err(error) => {
                    let why = error.to_string();
                    others.drain(..).for_each(|boot| complain(&mut away, &boot.node, &why));
                }
            }
        }
        for boot in others {
            merge.source();
            tellers.push(Teller { boot, way: Way::Pages, after: None });
        }
        Ok(Self { wanted, calls, tellers, merge, away })
    }

    /// Returns the next event and the node that reported it, or `None` after the last event.
    pub(super) async fn next(&mut self) -> Result<Option<(Boot, ToldEvent)>, Failure> {
        loop {
            if let Some((at, event)) = self.merge.take_next() {
                return Ok(Some((self.tellers[at].boot.clone(), event)));
            }
            let (merge, wanted, calls) = (&self.merge, self.wanted, self.calls.as_ref());
            let lacking = self.tellers.iter_mut().enumerate().filter(|(at, _)| merge.lacks(*at));
            let asked = lacking.map(|(at, teller)| async move { (at, teller.tell(wanted, calls).await) });
            let told = join_all(asked).await;
            if told.is_empty() {
                return Ok(None);
            }
            for (at, told) in told {
                match told {
                    Ok((events, is_over)) => {
                        self.merge.add(at, events);
                        if is_over {
                            self.merge.end(at);
                        }
                    }
                    // Source 0 is the connected node, through which all the others are reached.
                    Err(failure) if at == 0 => return Err(failure),
                    Err(failure) => {
                        complain(&mut self.away, &self.tellers[at].boot.node, &failure.to_string());
                        self.merge.end(at);
                    }
                }
            }
        }
    }

    /// Takes the set of nodes that have already been reported as unreachable.
    pub(super) fn take_away(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.away)
    }

    /// Returns the number of the last event received from each node.
    pub(super) fn places(self) -> impl Iterator<Item = (NodeId, u64)> {
        self.tellers.into_iter().filter_map(|teller| Some((teller.boot.node, teller.after?)))
    }
}

impl Teller {
    /// Fetches this node's next batch of events. Also returns whether the batch is the last one.
    async fn tell(
        &mut self,
        wanted: Wanted,
        calls: Option<&Calls>,
    ) -> Result<(Vec<ToldEvent>, bool), Failure> {
        if let Way::Stream(stream, window) = &mut self.way {
            let mut events = Vec::new();
            while events.len() < TAKEN_AT_ONCE {
                match stream.next().await? {
                    Some(Told::Event(event)) => {
                        self.after = Some(event.number);
                        events.extend(window.take(event));
                    }
                    Some(Told::CaughtUp) => {
                        self.after.get_or_insert(wanted.number.unwrap_or(0));
                        events.extend(window.end());
                        return Ok((events, true));
                    }
                    None => return Err(Failure::new(Exit::Unreachable, "the node has shut down")),
                }
            }
            return Ok((events, false));
        }
        let Some(calls) = calls else { return Ok((Vec::new(), true)) };
        let newest = wanted.newest.map(|newest| newest.saturating_add(REPEATS_EXPECTED));
        let asked = match self.after {
            None => EventsAsked {
                within_ms: (wanted.from_unix_ms > 0)
                    .then(|| wanted.unix_ms.saturating_sub(wanted.from_unix_ms)),
                newest: newest.map(|newest| u32::try_from(newest).unwrap_or(u32::MAX)),
                ..EventsAsked::default()
            },
            Some(after) => EventsAsked { after, ..EventsAsked::default() },
        };
        let page = calls.events_of(&self.boot.node, asked).await.map_err(Failure::failed)?;
        (self.boot, self.after) = (page.node, Some(page.through));
        Ok((page.events, !page.more))
    }
}
