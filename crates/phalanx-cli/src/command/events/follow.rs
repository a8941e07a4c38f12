//! Follows new events on all control nodes until the reader stops. Nodes may disconnect and return in the
//! meantime.
//!
//! The follower tracks the number of the last event received from each node. A node that returns resumes from
//! there, and reports any gap itself.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_operator::forms::{ReorderBuffer, Window};
use phalanx_operator::{Calls, Client, EventKind, EventPage, EventsAsked, Failure as Refusal, Told};
use tokio::time::{Instant, interval, sleep};

use super::EventPrinter;
use super::history::{others, warn_unreachable};
use crate::exit::{Exit, Failure};
use crate::target::Target;

/// Interval between refreshes of the list of control nodes.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);

/// How long a long-poll request waits for new events.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// Backoff before retrying a node that did not respond.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// How long to keep trying to reconnect to the node that the CLI was connected to, for example while that
/// node restarts.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Follows the events of all control nodes. `after` holds the number of the last event received from each.
pub(super) struct Follower {
    pub(super) after: SortedMap<NodeId, u64>,
    /// Whether to follow only the events of the node that the CLI is connected to.
    pub(super) is_single_node: bool,
    /// The start time for nodes from which no event has been received yet.
    pub(super) from_unix_ms: u64,
    /// The time from `from_unix_ms` to `started`. It is needed because a request for events specifies how far
    /// back from now to start, rather than an absolute time.
    pub(super) within: Duration,
    pub(super) started: Instant,
    /// The nodes that have already been reported as unreachable.
    pub(super) unreachable: BTreeSet<NodeId>,
    /// The node that this CLI command is connected to. `None` until that node has sent its past events.
    pub(super) connected_node: Option<NodeId>,
}

type PollResult = (NodeId, Result<EventPage, Refusal>);

/// One connection to a node, with the requests in flight and the events buffered on it.
struct Session {
    watch: Client,
    calls: Option<Calls>,
    members: BTreeSet<NodeId>,
    polls: FuturesUnordered<BoxFuture<'static, PollResult>>,
    polled_nodes: BTreeSet<NodeId>,
    buffer: ReorderBuffer,
}

impl Follower {
    /// Prints new events until the limit is reached, and reconnects if the connection is lost.
    pub(super) async fn run(
        mut self,
        target: &Target,
        client: Client,
        printer: &mut EventPrinter,
    ) -> Result<(), Failure> {
        let mut connected = Ok(client);
        let mut until: Option<Instant> = None;
        loop {
            let followed = match connected {
                Ok(client) => self.follow(&client, printer).await,
                Err(failure) => Err(failure),
            };
            let lost = match followed {
                Err(lost) if lost.is_unreachable() => lost,
                ended => return ended,
            };
            match (self.connected_node.take(), until) {
                // A node that accepts the connection but sends nothing, because it has too many connections,
                // also counts as unreachable.
                (None, Some(until)) if Instant::now() >= until => return Err(lost),
                (None, Some(_)) => {}
                (node, _) => {
                    let reason = match node {
                        Some(node) => format!("lost the connection to {node}"),
                        None => lost.to_string(),
                    };
                    errln!("phalanx: {reason}; retrying for a minute");
                    until = Some(Instant::now() + RECONNECT_TIMEOUT);
                }
            }
            sleep(RETRY_BACKOFF).await;
            connected = target.connect().await;
        }
    }

    /// Prints new events from one connection, until the limit is reached or the connection is lost.
    async fn follow(&mut self, client: &Client, printer: &mut EventPrinter) -> Result<(), Failure> {
        let mut watch = client.another().await?;
        let boot = watch.status().await?.node;
        let (after, mut window) = match self.after.get(&boot.node) {
            Some(after) => (*after, Window::new(0)),
            None if self.is_single_node => {
                let message = format!(
                    "reconnected to a different node, {}, whose event numbers do not match",
                    boot.node
                );
                return Err(Failure::new(Exit::Unreachable, message));
            }
            None => (0, Window::new(self.from_unix_ms)),
        };
        let mut stream = client.another().await?.events(Some(after)).await?;
        let mut session = Session {
            watch,
            calls: None,
            members: BTreeSet::new(),
            polls: FuturesUnordered::new(),
            polled_nodes: BTreeSet::new(),
            buffer: ReorderBuffer::default(),
        };
        let mut refreshes = interval(MEMBERS_INTERVAL);
        let lost = loop {
            tokio::select! {
                biased;
                () = session.buffer.due(), if !session.buffer.is_empty() => {
                    if !session.output(printer)? {
                        return Ok(());
                    }
                }
                item = stream.next() => match item {
                    Ok(Some(Told::Event(event))) => {
                        self.after.insert(boot.node.clone(), event.number);
                        if matches!(event.kind, EventKind::Joined { .. } | EventKind::Up(_)) {
                            refreshes.reset_immediately();
                        }
                        session.buffer.add(&boot, window.take(event).collect());
                    }
                    Ok(Some(Told::CaughtUp)) => {
                        self.connected_node = Some(boot.node.clone());
                        session.buffer.add(&boot, window.end().into_iter().collect());
                    }
                    Ok(None) => break Failure::new(Exit::Unreachable, format!("{} has shut down", boot.node)),
                    Err(error) => break error.into(),
                },
                Some((node, response)) = session.polls.next() => self.handle_response(&mut session, node, response),
                _ = refreshes.tick(), if !self.is_single_node => if let Err(failure) = self.refresh_members(&mut session).await {
                    break failure;
                },
            }
        };
        if session.output(printer)? { Err(lost) } else { Ok(()) }
    }

    /// Refreshes the list of control nodes, and starts polling those that are not being polled yet.
    async fn refresh_members(&mut self, session: &mut Session) -> Result<(), Failure> {
        let status = session.watch.status().await?;
        let others = others(&status, |node, reason| warn_unreachable(&mut self.unreachable, node, reason));
        // If a node is unreachable, the cause may be the connection through which all other nodes are
        // reached, so open a new one.
        if others.iter().any(|boot| session.calls.is_none() || self.unreachable.contains(&boot.node)) {
            match session.watch.calls().await {
                Ok(calls) => session.calls = Some(calls),
                Err(error) => {
                    let reason = error.to_string();
                    others
                        .iter()
                        .for_each(|boot| warn_unreachable(&mut self.unreachable, &boot.node, &reason));
                }
            }
        }
        session.members = others.into_iter().map(|boot| boot.node).collect();
        for node in session.members.difference(&session.polled_nodes).cloned().collect::<Vec<_>>() {
            self.poll(session, node, Duration::ZERO);
        }
        Ok(())
    }

    fn poll(&self, session: &mut Session, node: NodeId, delay: Duration) {
        let Some(calls) = session.calls.clone() else { return };
        session.polled_nodes.insert(node.clone());
        let wait_ms = u32::try_from(LONG_POLL_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        let (after, within, started) = (self.after.get(&node).copied(), self.within, self.started);
        session.polls.push(Box::pin(async move {
            sleep(delay).await;
            let within = within + Instant::now().saturating_duration_since(started);
            let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
            let request = match after {
                Some(after) => EventsAsked { after, wait_ms, ..EventsAsked::default() },
                None => EventsAsked { within_ms: Some(within_ms), wait_ms, ..EventsAsked::default() },
            };
            let response = calls.events_of(&node, request).await;
            (node, response)
        }));
    }

    fn handle_response(&mut self, session: &mut Session, node: NodeId, response: Result<EventPage, Refusal>) {
        session.polled_nodes.remove(&node);
        let delay = match response {
            Ok(page) => {
                if self.unreachable.remove(&node) {
                    errln!("phalanx: {node} is reachable again");
                }
                self.after.insert(node.clone(), page.through);
                session.buffer.add(&page.node, page.events);
                Duration::ZERO
            }
            Err(refusal) => {
                warn_unreachable(&mut self.unreachable, &node, &refusal.message);
                RETRY_BACKOFF
            }
        };
        // A node that is no longer a member is polled again when it rejoins.
        if session.members.contains(&node) {
            self.poll(session, node, delay);
        }
    }
}

impl Session {
    /// Prints the buffered events in order. Returns `false` once the limit is reached.
    fn output(&mut self, output: &mut EventPrinter) -> Result<bool, Failure> {
        for (reporter, event) in self.buffer.drain() {
            if !output.event(&reporter, &event)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use clap::Parser;
    use tokio::net::UnixListener;

    use super::*;
    use crate::output::Format;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        target: Target,
    }

    #[tokio::test(start_paused = true)]
    async fn follower_gives_up_after_a_minute_of_dropped_connections() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let target =
            Line::parse_from([OsStr::new("phalanx"), OsStr::new("--socket"), path.as_os_str()]).target;
        let client = target.connect().await.unwrap();
        let follower = Follower {
            after: SortedMap::new(),
            is_single_node: false,
            from_unix_ms: 0,
            within: Duration::ZERO,
            started: Instant::now(),
            unreachable: BTreeSet::new(),
            connected_node: None,
        };
        let mut printer =
            EventPrinter { format: Format::Table, remaining: None, shows_reporter: true, deduplicator: None };
        // With its backoff, the follower connects twice per second for a minute. Reaching 1,000 connections
        // means that it does not back off.
        let drop_connections = async {
            for _ in 0..1_000 {
                drop(listener.accept().await.unwrap());
            }
        };
        let followed = tokio::select! {
            biased;
            followed = follower.run(&target, client, &mut printer) => followed,
            () = drop_connections => panic!("the follower reconnects without a backoff"),
        };
        assert!(followed.unwrap_err().is_unreachable());
    }
}
