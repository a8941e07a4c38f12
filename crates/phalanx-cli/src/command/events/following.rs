//! Follows new events on all control nodes until the reader stops. Nodes may disconnect and return in the
//! meantime.
//!
//! The follower tracks the number of the last event received from each node. A node that returns resumes from
//! there, and reports any gap itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx::{Boot, NodeId};
use phalanx_operator::forms::{Merge, Window};
use phalanx_operator::{
    Calls, Client, EventKind, EventPage, EventsAsked, Failure as Refusal, FailureKind, Told, ToldEvent,
};
use tokio::time::{Instant, interval, sleep, sleep_until};

use super::Show;
use super::history::{complain, others};
use crate::exit::{Exit, Failure};
use crate::target::Target;

/// Interval between refreshes of the list of control nodes.
const MEMBERS_PAUSE: Duration = Duration::from_secs(5);

/// How long events are buffered so that they can be printed in order.
const GATHERED_FOR: Duration = Duration::from_millis(100);

/// How long a long-poll request waits for new events.
const WAIT: Duration = Duration::from_secs(20);

/// Backoff before retrying a node that did not respond.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Backoff before retrying a node that is too old to support the request.
const UPGRADE_PAUSE: Duration = Duration::from_secs(60);

/// How long to keep reconnecting to the connected node, for example while it restarts.
const AWAY_MAX: Duration = Duration::from_secs(60);

/// Follows the events of all control nodes. `after` holds the number of the last event received from each.
pub(super) struct Following {
    pub(super) after: BTreeMap<NodeId, u64>,
    /// Whether only the connected node is followed.
    pub(super) is_alone: bool,
    /// The start time for nodes from which no event has been received yet.
    pub(super) from_unix_ms: u64,
    /// How long before `started` the start time `from_unix_ms` lies.
    pub(super) within: Duration,
    pub(super) began: Instant,
    /// The nodes that have already been reported as unreachable.
    pub(super) away: BTreeSet<NodeId>,
    /// The node that the command is connected to, once it has sent its past events.
    pub(super) asked: Option<NodeId>,
}

type Answer = (NodeId, Result<EventPage, Refusal>);

/// One connection to a node, with the requests in flight and the events buffered on it.
struct Session {
    watch: Client,
    calls: Option<Calls>,
    members: BTreeSet<NodeId>,
    asking: FuturesUnordered<BoxFuture<'static, Answer>>,
    asked: BTreeSet<NodeId>,
    gathered: Vec<(Boot, Vec<ToldEvent>)>,
    show_at: Option<Instant>,
}

impl Following {
    /// Prints new events until the limit is reached, and reconnects if the connection is lost.
    pub(super) async fn run(
        mut self,
        target: &Target,
        client: Client,
        show: &mut Show,
    ) -> Result<(), Failure> {
        let mut connected = Ok(client);
        let mut until: Option<Instant> = None;
        loop {
            let followed = match connected {
                Ok(client) => self.follow(&client, show).await,
                Err(failure) => Err(failure),
            };
            let lost = match followed {
                Err(lost) if lost.is_unreachable() => lost,
                ended => return ended,
            };
            match (self.asked.take(), until) {
                // A node that accepts connections but sends nothing, because it has too many, also counts as
                // unreachable.
                (None, Some(until)) if Instant::now() >= until => return Err(lost),
                (None, Some(_)) => {}
                (asked, _) => {
                    let why = match asked {
                        Some(asked) => format!("lost the connection to {asked}"),
                        None => lost.to_string(),
                    };
                    say!("phalanx: {why}; retrying for a minute");
                    until = Some(Instant::now() + AWAY_MAX);
                }
            }
            sleep(RETRY_PAUSE).await;
            connected = target.connect().await;
        }
    }

    /// Prints new events from one connection, until the limit is reached or the connection is lost.
    async fn follow(&mut self, client: &Client, show: &mut Show) -> Result<(), Failure> {
        let mut watch = client.another().await?;
        let boot = watch.status().await?.node;
        let (after, mut window) = match self.after.get(&boot.node) {
            Some(after) => (*after, Window::new(0)),
            None if self.is_alone => {
                let words = format!(
                    "reconnected to a different node, {}, whose event numbers do not match",
                    boot.node
                );
                return Err(Failure::new(Exit::Unreachable, words));
            }
            None => (0, Window::new(self.from_unix_ms)),
        };
        let mut stream = client.another().await?.events(Some(after)).await?;
        let mut session = Session {
            watch,
            calls: None,
            members: BTreeSet::new(),
            asking: FuturesUnordered::new(),
            asked: BTreeSet::new(),
            gathered: Vec::new(),
            show_at: None,
        };
        let mut looks = interval(MEMBERS_PAUSE);
        let lost = loop {
            let show_at = session.show_at;
            tokio::select! {
                biased;
                () = async { sleep_until(show_at.unwrap_or_else(Instant::now)).await }, if show_at.is_some() => {
                    if !session.show(show)? {
                        return Ok(());
                    }
                }
                told = stream.next() => match told {
                    Ok(Some(Told::Event(event))) => {
                        self.after.insert(boot.node.clone(), event.number);
                        if matches!(event.kind, EventKind::Joined { .. } | EventKind::Up(_)) {
                            looks.reset_immediately();
                        }
                        session.gather(&boot, window.take(event).collect());
                    }
                    Ok(Some(Told::CaughtUp)) => {
                        self.asked = Some(boot.node.clone());
                        session.gather(&boot, window.end().into_iter().collect());
                    }
                    Ok(None) => break Failure::new(Exit::Unreachable, format!("{} has shut down", boot.node)),
                    Err(error) => break error.into(),
                },
                Some((node, answer)) = session.asking.next() => self.take(&mut session, node, answer),
                _ = looks.tick(), if !self.is_alone => if let Err(failure) = self.look(&mut session).await {
                    break failure;
                },
            }
        };
        if session.show(show)? { Err(lost) } else { Ok(()) }
    }

    /// Refreshes the list of control nodes, and starts polling those that are not being polled yet.
    async fn look(&mut self, session: &mut Session) -> Result<(), Failure> {
        let status = session.watch.status().await?;
        let others = others(&status, |node, why| complain(&mut self.away, node, why));
        // The failure may have been in the connection through which all other nodes are reached, so open a
        // new one.
        if others.iter().any(|boot| session.calls.is_none() || self.away.contains(&boot.node)) {
            match session.watch.calls().await {
                Ok(calls) => session.calls = Some(calls),
                Err(error) => {
                    let why = error.to_string();
                    others.iter().for_each(|boot| complain(&mut self.away, &boot.node, &why));
                }
            }
        }
        session.members = others.into_iter().map(|boot| boot.node).collect();
        for node in session.members.difference(&session.asked).cloned().collect::<Vec<_>>() {
            self.ask(session, node, Duration::ZERO);
        }
        Ok(())
    }

    fn ask(&self, session: &mut Session, node: NodeId, pause: Duration) {
        let Some(calls) = session.calls.clone() else { return };
        session.asked.insert(node.clone());
        let wait_ms = u32::try_from(WAIT.as_millis()).unwrap_or(u32::MAX);
        let (after, within, began) = (self.after.get(&node).copied(), self.within, self.began);
        session.asking.push(Box::pin(async move {
            sleep(pause).await;
            let within = within + Instant::now().saturating_duration_since(began);
            let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
            let asked = match after {
                Some(after) => EventsAsked { after, wait_ms, ..EventsAsked::default() },
                None => EventsAsked { within_ms: Some(within_ms), wait_ms, ..EventsAsked::default() },
            };
            let answer = calls.events_of(&node, asked).await;
            (node, answer)
        }));
    }

    fn take(&mut self, session: &mut Session, node: NodeId, answer: Result<EventPage, Refusal>) {
        session.asked.remove(&node);
        let pause = match answer {
            Ok(page) => {
                if self.away.remove(&node) {
                    say!("phalanx: {node} is reachable again");
                }
                self.after.insert(node.clone(), page.through);
                session.gather(&page.node, page.events);
                Duration::ZERO
            }
            Err(refusal) => {
                complain(&mut self.away, &node, &refusal.message);
                if refusal.kind == FailureKind::NotUnderstood { UPGRADE_PAUSE } else { RETRY_PAUSE }
            }
        };
        // A node that is no longer a member is polled again when it rejoins.
        if session.members.contains(&node) {
            self.ask(session, node, pause);
        }
    }
}

impl Session {
    fn gather(&mut self, boot: &Boot, events: Vec<ToldEvent>) {
        if events.is_empty() {
            return;
        }
        self.show_at.get_or_insert_with(|| Instant::now() + GATHERED_FOR);
        match self.gathered.iter_mut().find(|(teller, _)| teller == boot) {
            Some((_, gathered)) => gathered.extend(events),
            None => self.gathered.push((boot.clone(), events)),
        }
    }

    /// Prints the buffered events in order. Returns `false` once the limit is reached.
    fn show(&mut self, show: &mut Show) -> Result<bool, Failure> {
        self.show_at = None;
        let (mut merge, mut tellers) = (Merge::default(), Vec::new());
        for (boot, events) in self.gathered.drain(..) {
            let source = merge.source();
            merge.add(source, events);
            merge.end(source);
            tellers.push(boot);
        }
        while let Some((at, event)) = merge.take_next() {
            if !show.event(&tellers[at], &event)? {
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
    async fn a_node_that_ends_each_connection_is_given_up_after_a_minute() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let target =
            Line::parse_from([OsStr::new("phalanx"), OsStr::new("--socket"), path.as_os_str()]).target;
        let client = target.connect().await.unwrap();
        let following = Following {
            after: BTreeMap::new(),
            is_alone: false,
            from_unix_ms: 0,
            within: Duration::ZERO,
            began: Instant::now(),
            away: BTreeSet::new(),
            asked: None,
        };
        let mut show = Show { format: Format::Table, left: None, names_tellers: true, repeats: None };
        // Far more connections than two per second for a minute.
        let ends_many = async {
            for _ in 0..1_000 {
                drop(listener.accept().await.unwrap());
            }
        };
        let followed = tokio::select! {
            biased;
            followed = following.run(&target, client, &mut show) => followed,
            () = ends_many => panic!("the follower reconnects without a backoff"),
        };
        assert!(followed.unwrap_err().is_unreachable());
    }
}
