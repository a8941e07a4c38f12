//! The task that owns the multicast sockets and state machines. It runs until the strategy is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::{Boot, Entropy};
use tokio::sync::{Notify, watch};
use tracing::debug;

use crate::ClusterScope;

use super::ether::Ether;
use super::hearing::{HeardNode, Hearing, Ignored, Reaction};
use super::options::Options;
use super::packet::Question;
use super::speaking::Speaking;

/// How often to check for added or removed interfaces, so that a newly connected cable is noticed quickly.
const REFRESH_PAUSE: Duration = Duration::from_secs(2);

/// The minimum time between multicast queries, however many lookups request one.
const ASK_PAUSE: Duration = Duration::from_millis(250);

/// The minimum time between log messages about ignored packets.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// The packets for one node's announcement, which are signed once and sent repeatedly.
#[derive(Debug)]
pub(super) struct Announced {
    pub(super) revision: u64,
    pub(super) boot: Boot,
    /// The beacon packets, one signed with each of the cluster's secrets.
    pub(super) beacons: Vec<Vec<u8>>,
    pub(super) farewells: Vec<Vec<u8>>,
}

/// The active announcements, keyed by their unique revision.
pub(super) type AnnouncedMap = BTreeMap<u64, Arc<Announced>>;

/// The driver's view of the discovered nodes, published for lookups.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    pub(super) nodes: Vec<HeardNode>,
    /// A counter that increases whenever a node appears or announces something new.
    pub(super) news: u64,
    pub(super) ignored: Ignored,
    /// The groups and interfaces in use, formatted for the journal.
    pub(super) names: String,
    /// The error from the last failed send or socket refresh. A lookup that finds no node returns it.
    pub(super) failure: Option<String>,
}

pub(super) struct Driver {
    options: Options,
    entropy: Arc<dyn Entropy>,
    question: Option<Vec<u8>>,
    ether: Ether,
    hearing: Hearing,
    speaking: Speaking,
    announced: watch::Receiver<Arc<AnnouncedMap>>,
    said: Arc<AnnouncedMap>,
    wanted: Arc<Notify>,
    snapshot: watch::Sender<Snapshot>,
    refreshed: Instant,
    asked: Option<Instant>,
    logged: (Instant, Ignored),
    /// The error from the last attempt to send a packet, if it failed.
    unsent: Option<String>,
}

/// An event that wakes the multicast driver task.
enum Event {
    Ended,
    Announced,
    Wanted,
    Timeout,
    Packet(Reaction),
}

fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

impl Driver {
    /// Creates a driver for sockets that are already open.
    pub(super) fn new(
        options: Options,
        scope: ClusterScope,
        entropy: Arc<dyn Entropy>,
        ether: Ether,
        announced: watch::Receiver<Arc<AnnouncedMap>>,
    ) -> Self {
        let now = now();
        Self {
            question: Question::packet(&scope.id).filter(|_| options.mode.listens()),
            speaking: Speaking::new(options.interval),
            snapshot: watch::Sender::new(Snapshot { names: ether.names(), ..Snapshot::default() }),
            hearing: Hearing::new(scope),
            wanted: Arc::default(),
            said: Arc::default(),
            refreshed: now,
            asked: None,
            logged: (now, Ignored::default()),
            unsent: None,
            options,
            entropy,
            ether,
            announced,
        }
    }

    /// Returns the handle with which a lookup makes the driver send a query.
    pub(super) fn wanted(&self) -> Arc<Notify> {
        self.wanted.clone()
    }

    /// Subscribes to snapshots of the discovered nodes.
    pub(super) fn snapshot(&self) -> watch::Receiver<Snapshot> {
        self.snapshot.subscribe()
    }

    /// Runs until the strategy is dropped.
    pub(super) async fn run(mut self) {
        self.announced.mark_changed();
        loop {
            match self.next_event().await {
                Event::Ended => return self.set_said(Arc::default()),
                Event::Announced => {
                    let announced = self.announced.borrow_and_update().clone();
                    self.set_said(announced);
                }
                Event::Wanted => self.ask(),
                Event::Timeout => self.handle_timeout(),
                Event::Packet(Reaction::Nothing) => {}
                Event::Packet(Reaction::Asked) => self.speaking.handle_question(now(), self.entropy.as_ref()),
                Event::Packet(Reaction::Changed) => self.publish(),
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        let timeouts = [self.speaking.poll_timeout(), self.hearing.poll_timeout()];
        let timeout = timeouts.into_iter().flatten().fold(self.refreshed + REFRESH_PAUSE, Instant::min);
        // Packets have the lowest priority, so that a flood cannot stop this node from sending beacons.
        tokio::select! {
            biased;
            changed = self.announced.changed() => if changed.is_ok() { Event::Announced } else { Event::Ended },
            () = self.wanted.notified() => Event::Wanted,
            () = tokio::time::sleep_until(timeout.into()) => Event::Timeout,
            (interface, packet) = self.ether.receive() =>
                Event::Packet(self.hearing.handle_packet(now(), interface, packet)),
        }
    }

    /// Replaces the active announcements, and sends farewell beacons for those that were withdrawn.
    fn set_said(&mut self, announced: Arc<AnnouncedMap>) {
        let gone = self.said.iter().filter(|(revision, _)| !announced.contains_key(revision));
        for farewell in gone.flat_map(|(_, gone)| &gone.farewells) {
            // A peer that misses the farewell expires the node a little later.
            let _ = self.ether.send(farewell);
        }
        if announced.keys().any(|revision| !self.said.contains_key(revision)) {
            self.speaking.begin(now());
        }
        if announced.is_empty() {
            self.speaking.end();
        }
        self.hearing.set_own(announced.values().map(|announced| announced.boot.clone()).collect());
        self.said = announced;
        self.publish();
    }

    fn ask(&mut self) {
        let now = now();
        if self.asked.is_none_or(|asked| now.saturating_duration_since(asked) >= ASK_PAUSE)
            && let Some(question) = &self.question
        {
            self.asked = Some(now);
            self.unsent = self.ether.send(question).err().map(|error| error.to_string());
            self.tell();
        }
    }

    fn handle_timeout(&mut self) {
        let now = now();
        if self.speaking.handle_timeout(now, self.entropy.as_ref()) {
            let mut beacons = self.said.values().flat_map(|said| &said.beacons);
            let sent: Result<(), _> = beacons.try_for_each(|beacon| self.ether.send(beacon));
            self.unsent = sent.err().map(|error| error.to_string());
        }
        if self.hearing.handle_timeout(now) {
            self.publish();
        }
        if now.saturating_duration_since(self.refreshed) >= REFRESH_PAUSE {
            self.refreshed = now;
            self.refresh();
        }
    }

    /// Checks for added or removed interfaces. If there is a new one, restarts the beacon schedule.
    fn refresh(&mut self) {
        let refreshed = self.ether.refresh(&self.options);
        if matches!(refreshed, Ok(true)) && !self.said.is_empty() {
            self.speaking.begin(now());
        }
        if let Err(error) = refreshed {
            self.unsent = Some(error.to_string());
        }
        self.tell();
        let ignored = self.hearing.ignored();
        let (logged, before) = self.logged;
        if ignored != before && self.refreshed.saturating_duration_since(logged) >= LOG_PAUSE {
            debug!(packets = %ignored.summary(), "ignored some multicast packets");
            self.logged = (self.refreshed, ignored);
        }
    }

    /// Updates the snapshot's diagnostics without waking its subscribers.
    fn tell(&self) {
        let (names, failure, ignored) = (self.ether.names(), self.unsent.clone(), self.hearing.ignored());
        self.snapshot.send_if_modified(|snapshot| {
            (snapshot.names, snapshot.failure, snapshot.ignored) = (names, failure, ignored);
            false
        });
    }

    /// Publishes the discovered nodes to the snapshot and wakes its subscribers.
    fn publish(&self) {
        let (nodes, news, ignored) =
            (self.hearing.nodes().cloned().collect(), self.hearing.news(), self.hearing.ignored());
        self.snapshot.send_modify(|snapshot| {
            (snapshot.nodes, snapshot.news, snapshot.ignored) = (nodes, news, ignored);
        });
    }
}
