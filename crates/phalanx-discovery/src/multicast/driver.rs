//! The task that owns the multicast sockets and state machines. It runs until the strategy is dropped.

use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, Entropy};
use tokio::sync::{Notify, watch};
use tracing::debug;

use crate::ClusterScope;

use super::node_table::{DiscoveredNode, Ignored, NodeTable, Reaction};
use super::options::Options;
use super::packet::Query;
use super::schedule::Schedule;
use super::sockets::Sockets;

/// How often to check for added or removed interfaces, so that a newly connected cable is noticed quickly.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum time between multicast queries, however many lookups request one.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The minimum time between log messages about ignored packets.
const LOG_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The packets for one node's announcement, which are signed once and sent repeatedly.
#[derive(Debug)]
pub(super) struct SignedAnnouncement {
    pub(super) revision: u64,
    pub(super) boot: Boot,
    /// The multicast packets that announce this node. There is one packet per cluster secret, signed with
    /// that secret.
    pub(super) beacons: Vec<Vec<u8>>,
    pub(super) farewells: Vec<Vec<u8>>,
}

/// The active announcements, keyed by their unique revision.
pub(super) type Announcements = SortedMap<u64, Arc<SignedAnnouncement>>;

/// The driver's view of the discovered nodes, published for lookups.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    pub(super) nodes: Vec<DiscoveredNode>,
    /// A counter that increases whenever a node appears or announces something new.
    pub(super) change_count: u64,
    pub(super) ignored: Ignored,
    /// The multicast groups and network interfaces in use, formatted for the journal of discovery attempts.
    pub(super) names: String,
    /// The error from the last failed send or socket refresh. A lookup that finds no node returns it.
    pub(super) failure: Option<String>,
}

pub(super) struct Driver {
    options: Options,
    entropy: Arc<dyn Entropy>,
    query: Option<Vec<u8>>,
    sockets: Sockets,
    table: NodeTable,
    schedule: Schedule,
    announced: watch::Receiver<Arc<Announcements>>,
    active: Arc<Announcements>,
    query_trigger: Arc<Notify>,
    snapshot: watch::Sender<Snapshot>,
    refreshed: Instant,
    last_query: Option<Instant>,
    logged: (Instant, Ignored),
    /// The error from the last attempt to send a packet, if it failed.
    send_error: Option<String>,
}

/// An event that wakes the multicast driver task.
enum Event {
    Ended,
    AnnouncementsChanged,
    QueryRequested,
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
        sockets: Sockets,
        announced: watch::Receiver<Arc<Announcements>>,
    ) -> Self {
        let now = now();
        Self {
            query: Query::packet(&scope.id).filter(|_| options.mode.listens()),
            schedule: Schedule::new(options.interval),
            snapshot: watch::Sender::new(Snapshot { names: sockets.names(), ..Snapshot::default() }),
            table: NodeTable::new(scope),
            query_trigger: Arc::default(),
            active: Arc::default(),
            refreshed: now,
            last_query: None,
            logged: (now, Ignored::default()),
            send_error: None,
            options,
            entropy,
            sockets,
            announced,
        }
    }

    /// Returns the handle with which a lookup makes the driver send a query.
    pub(super) fn query_trigger(&self) -> Arc<Notify> {
        self.query_trigger.clone()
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
                Event::Ended => return self.set_active(Arc::default()),
                Event::AnnouncementsChanged => {
                    let announced = self.announced.borrow_and_update().clone();
                    self.set_active(announced);
                }
                Event::QueryRequested => self.send_query(),
                Event::Timeout => self.handle_timeout(),
                Event::Packet(Reaction::Nothing) => {}
                Event::Packet(Reaction::Queried) => self.schedule.handle_query(now(), self.entropy.as_ref()),
                Event::Packet(Reaction::Changed) => self.publish(),
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        let timeouts = [self.schedule.poll_timeout(), self.table.poll_timeout()];
        let timeout = timeouts.into_iter().flatten().fold(self.refreshed + REFRESH_INTERVAL, Instant::min);
        // Packets have the lowest priority, so that a flood cannot stop this node from sending beacons.
        tokio::select! {
            biased;
            changed = self.announced.changed() => if changed.is_ok() { Event::AnnouncementsChanged } else { Event::Ended },
            () = self.query_trigger.notified() => Event::QueryRequested,
            () = tokio::time::sleep_until(timeout.into()) => Event::Timeout,
            (interface, packet) = self.sockets.receive() =>
                Event::Packet(self.table.handle_packet(now(), interface, packet)),
        }
    }

    /// Replaces the active announcements, and sends farewell beacons for those that were withdrawn.
    fn set_active(&mut self, announced: Arc<Announcements>) {
        let gone = self.active.iter().filter(|(revision, _)| !announced.contains_key(revision));
        for farewell in gone.flat_map(|(_, gone)| &gone.farewells) {
            // A peer that misses the farewell expires the node a little later.
            let _ = self.sockets.send(farewell);
        }
        if announced.keys().any(|revision| !self.active.contains_key(revision)) {
            self.schedule.begin(now());
        }
        if announced.is_empty() {
            self.schedule.end();
        }
        self.table.set_own(announced.values().map(|announced| announced.boot.clone()).collect());
        self.active = announced;
        self.publish();
    }

    fn send_query(&mut self) {
        let now = now();
        if self
            .last_query
            .is_none_or(|last_query| now.saturating_duration_since(last_query) >= QUERY_INTERVAL_MIN)
            && let Some(query) = &self.query
        {
            self.last_query = Some(now);
            self.send_error = self.sockets.send(query).err().map(|error| error.to_string());
            self.update_diagnostics();
        }
    }

    fn handle_timeout(&mut self) {
        let now = now();
        if self.schedule.handle_timeout(now, self.entropy.as_ref()) {
            let mut beacons = self.active.values().flat_map(|announcement| &announcement.beacons);
            let sent: Result<(), _> = beacons.try_for_each(|beacon| self.sockets.send(beacon));
            self.send_error = sent.err().map(|error| error.to_string());
        }
        if self.table.handle_timeout(now) {
            self.publish();
        }
        if now.saturating_duration_since(self.refreshed) >= REFRESH_INTERVAL {
            self.refreshed = now;
            self.refresh();
        }
    }

    /// Checks for added or removed interfaces. If there is a new one, restarts the beacon schedule.
    fn refresh(&mut self) {
        let refreshed = self.sockets.refresh(&self.options);
        if matches!(refreshed, Ok(true)) && !self.active.is_empty() {
            self.schedule.begin(now());
        }
        if let Err(error) = refreshed {
            self.send_error = Some(error.to_string());
        }
        self.update_diagnostics();
        let ignored = self.table.ignored();
        let (logged, before) = self.logged;
        if ignored != before && self.refreshed.saturating_duration_since(logged) >= LOG_INTERVAL_MIN {
            debug!(packets = %ignored.summary(), "ignored some multicast packets");
            self.logged = (self.refreshed, ignored);
        }
    }

    /// Updates the snapshot's diagnostics without waking its subscribers.
    fn update_diagnostics(&self) {
        let (names, failure, ignored) = (self.sockets.names(), self.send_error.clone(), self.table.ignored());
        self.snapshot.send_if_modified(|snapshot| {
            (snapshot.names, snapshot.failure, snapshot.ignored) = (names, failure, ignored);
            false
        });
    }

    /// Publishes the discovered nodes to the snapshot and wakes its subscribers.
    fn publish(&self) {
        let (nodes, change_count, ignored) =
            (self.table.nodes().cloned().collect(), self.table.change_count(), self.table.ignored());
        self.snapshot.send_modify(|snapshot| {
            (snapshot.nodes, snapshot.change_count, snapshot.ignored) = (nodes, change_count, ignored);
        });
    }
}
