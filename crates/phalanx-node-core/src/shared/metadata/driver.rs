//! The I/O driver of the metadata core. It feeds the core with peer messages, writes and time, sends its
//! output, and persists the state that must survive a full cluster restart.

use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId};
use phalanx_jobs::LinkNumber;
use phalanx_membership::ClusterView;
use phalanx_metadata::{Message, Metadata, WriteError};
use tokio::sync::{mpsc, watch};
use tokio::time::{Duration, Instant};

use super::{Input, MetadataHandle, Ordered};
use crate::runtime::environment::{Environment, WallClock};
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::runtime::timer::until;
use crate::shared::cluster::control_nodes;
use crate::shared::sync_state::SyncState;
use crate::shared::tables::Tables;

/// The capacity of the driver's inbox: enough for a response from every control node of a large cluster.
const INBOX_MAX: usize = 1_024;

/// The minimum delay before changes are persisted. It is short so that little is lost if the whole cluster
/// stops, yet long enough not to load the disk.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// The limit on the rate at which metadata is written to disk. It is needed because each write is a full
/// snapshot, which reaches twenty megabytes when ten thousand workers are lost.
const STORED_BYTES_PER_SECOND: u64 = 1_000_000;

/// The metadata of a node that is starting. Tables can still be added, and requests wait in the inbox.
pub(crate) struct PendingMetadata {
    pub(crate) tables: Tables,
    input: mpsc::Receiver<Input>,
    changed: watch::Sender<u64>,
    sync_state: watch::Sender<SyncState>,
    seed: u64,
}

impl PendingMetadata {
    /// Creates the metadata handle, and the state from which its driver is made.
    pub(crate) fn new(seed: u64) -> (MetadataHandle, Self) {
        let (inbox, input) = mpsc::channel(INBOX_MAX);
        let (changed, sync_state) = (watch::Sender::default(), watch::Sender::default());
        let handle =
            MetadataHandle { inbox, changes: changed.subscribe(), sync_state: sync_state.subscribe() };
        (handle, Self { tables: Tables::default(), input, changed, sync_state, seed })
    }

    /// Creates the driver, restoring the stored snapshot if there is one.
    pub(crate) fn into_driver(
        self,
        boot: Boot,
        environment: &Environment,
        store_writer: StoreWriter,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> MetadataDriver {
        let Self { tables, input, changed, sync_state, seed } = self;
        let (now, wall_clock) = (Instant::now().into_std(), environment.wall_clock.clone());
        let mut core = Metadata::new(boot, tables.config(), now, wall_clock.unix_ms(), seed);
        match environment.store.read(stored::METADATA) {
            Ok(Some(snapshot)) => {
                if let Err(error) = core.restore(now, wall_clock.unix_ms(), &snapshot) {
                    tracing::warn!(%error, "cannot restore the stored cluster metadata; ignoring it");
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the cluster metadata from the store"),
        }
        let mut driver = MetadataDriver {
            core,
            input,
            view,
            changed,
            sync_state,
            tables,
            peers: SortedMap::new(),
            wall_clock,
            store_writer,
            store_at: None,
            store_interval: STORE_INTERVAL,
        };
        // Fill the mirrors before anything reads them.
        driver.drain();
        driver
    }
}

/// The task that owns the metadata core.
pub(crate) struct MetadataDriver {
    core: Metadata,
    input: mpsc::Receiver<Input>,
    view: watch::Receiver<Arc<ClusterView>>,
    changed: watch::Sender<u64>,
    sync_state: watch::Sender<SyncState>,
    tables: Tables,
    peers: SortedMap<NodeId, (LinkNumber, mpsc::Sender<Bytes>)>,
    wall_clock: Arc<dyn WallClock>,
    store_writer: StoreWriter,
    store_at: Option<Instant>,
    store_interval: Duration,
}

impl MetadataDriver {
    /// Drives the metadata core until the node stops.
    pub(crate) async fn run(mut self) {
        self.handle_view();
        loop {
            // Apply membership changes before handling more input, because readers may depend on them.
            if self.view.has_changed().unwrap_or(false) {
                self.handle_view();
            }
            self.drain();
            let timeout = self.core.poll_timeout().map(Instant::from_std);
            let timeout = [timeout, self.store_at].into_iter().flatten().min();
            tokio::select! {
                biased;
                input = self.input.recv() => match input {
                    Some(input) => self.handle(input),
                    None => return,
                },
                changed = self.view.changed() => match changed {
                    Ok(()) => self.handle_view(),
                    // The node has left the cluster. Persist any writes that it acknowledged since the last
                    // snapshot.
                    Err(_) => {
                        if self.store_at.is_some() {
                            self.persist();
                        }
                        return;
                    }
                },
                () = until(timeout) => self.handle_time(),
            }
        }
    }

    fn now(&self) -> (std::time::Instant, u64) {
        (Instant::now().into_std(), self.wall_clock.unix_ms())
    }

    fn handle(&mut self, input: Input) {
        let (now, unix_ms) = self.now();
        match input {
            Input::LinkUp(peer, link, queue) => {
                self.peers.insert(peer.node.clone(), (link, queue));
                self.core.handle_peer_up(now, &peer);
            }
            Input::LinkLost(peer, link) => {
                if self.peers.get(&peer).is_some_and(|(current, _)| *current == link) {
                    self.peers.remove(&peer);
                    self.core.handle_peer_down(&peer);
                }
            }
            Input::Message(from, bytes) => match Message::decode(&bytes) {
                Ok(message) => {
                    if let Err(refused) = self.core.handle_message(now, unix_ms, &from, message) {
                        tracing::debug!(%refused, "rejected some metadata from a control node");
                    }
                }
                Err(error) => {
                    tracing::warn!(%from, %error, "cannot decode a metadata message from a control node")
                }
            },
            // The write takes effect even if the caller has stopped waiting.
            Input::Set(key, value, reply) => {
                let _ = reply.send(self.core.set(now, unix_ms, &key, value).map(drop));
            }
            Input::Remove(key, reply) => {
                let _ = reply.send(self.core.remove(now, unix_ms, &key).map(drop));
            }
            Input::Ordered(writes, reply) => {
                let _ = reply.send(self.write_ordered(writes));
            }
            Input::Time(reply) => {
                self.core.handle_timeout(now, unix_ms);
                self.publish_sync_state();
                let _ = reply.send(());
            }
            Input::Store(reply) => {
                // Let the caller wait for the write, so that a slow disk does not hold up this task.
                let snapshot = self.snapshot();
                drop(reply.send(self.store_writer.put_confirmed(stored::METADATA, snapshot)));
            }
            Input::LastWrites(reply) => drop(reply.send(self.core.last_writes().collect())),
            Input::Status(reply) => drop(reply.send(self.core.status())),
            Input::Value(key, reply) => {
                let _ = reply.send(self.core.value(&key).map(|entry| entry.value.clone()));
            }
            Input::Read(table, reply) => {
                let entries = self.core.table(&table);
                let _ = reply.send(entries.map(|entry| (entry.key.clone(), entry.value.clone())).collect());
            }
        }
    }

    /// Applies the writes and returns the first error. A write that loses to a record with a greater order
    /// (`Outranked`) does not count as an error.
    fn write_ordered(&mut self, writes: Vec<Ordered>) -> Result<(), WriteError> {
        let (now, unix_ms) = self.now();
        let mut outcome = Ok(());
        for Ordered { key, order, value } in writes {
            let written = match value {
                Some(value) => self.core.set_ordered(now, unix_ms, &key, order, value).map(drop),
                None => self.core.remove_ordered(now, unix_ms, &key, order).map(drop),
            };
            match written {
                Ok(()) | Err(WriteError::Outranked { .. }) => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    fn handle_view(&mut self) {
        let (known, live) = control_nodes(&self.view.borrow_and_update());
        self.core.handle_roster(Instant::now().into_std(), &known, &live);
    }

    fn handle_time(&mut self) {
        let (now, unix_ms) = self.now();
        self.core.handle_timeout(now, unix_ms);
        if self.store_at.is_some_and(|at| at.into_std() <= now) {
            self.persist();
        }
    }

    /// Queues a snapshot of the state that must survive a full cluster restart.
    fn persist(&mut self) {
        let snapshot = self.snapshot();
        self.store_writer.put(stored::METADATA, snapshot);
    }

    /// Serializes the state for the store, and cancels the pending periodic write.
    fn snapshot(&mut self) -> Bytes {
        self.store_at = None;
        let snapshot = self.core.snapshot(self.wall_clock.unix_ms());
        self.store_interval = store_interval(snapshot.len());
        snapshot
    }

    fn publish_sync_state(&self) {
        let state = SyncState::from_core(&self.core);
        let before = *self.sync_state.borrow();
        if before == state {
            return;
        }
        self.sync_state.send_replace(state);
        match (before.clock_ahead_minutes, state.complaint()) {
            (None, Some(complaint)) => {
                tracing::warn!(node = %self.core.boot().node, "clock skew detected on this node: {complaint}");
            }
            (Some(_), None) => {
                tracing::info!(node = %self.core.boot().node, "the wall clock agrees with the other control nodes again")
            }
            _ => {}
        }
    }

    /// Sends the core's outgoing messages, notifies readers of changes, and schedules a snapshot if needed.
    fn drain(&mut self) {
        while let Some(transmit) = self.core.poll_transmit() {
            if let Some((_, queue)) = self.peers.get(&transmit.to) {
                // If the queue is full, the peer requests the data later.
                let _ = queue.try_send(transmit.message.encode());
            }
        }
        let (mut has_changed, mut needs_store) = (false, false);
        while let Some(event) = self.core.poll_event() {
            has_changed |= self.tables.notify_mirrors(&self.core, &event);
            needs_store |= self.tables.is_stored(&event);
        }
        if has_changed {
            self.changed.send_modify(|changes| *changes += 1);
        }
        self.publish_sync_state();
        if needs_store {
            self.store_at.get_or_insert(Instant::now() + self.store_interval);
        }
    }
}

/// Returns the delay before the next snapshot, given that the last one had `bytes` bytes.
fn store_interval(bytes: usize) -> Duration {
    STORE_INTERVAL.max(Duration::from_secs(bytes as u64 / STORED_BYTES_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_is_stored_less_often() {
        assert_eq!(store_interval(0), STORE_INTERVAL);
        assert_eq!(store_interval(2_000_000), STORE_INTERVAL);
        assert_eq!(store_interval(20_000_000), Duration::from_secs(20));
    }
}
