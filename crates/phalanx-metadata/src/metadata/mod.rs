//! The metadata core: local reads and writes, messages from other control nodes, and the resulting output.

mod anti_entropy;
mod confirmation;
mod maintenance;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_base::{Boot, NodeId, planted};

use crate::changes::MetadataEvent;
use crate::clock::{HybridClock, WRITE_AHEAD_MS_MAX};
use crate::config::{MetadataConfig, Rule};
use crate::error::WriteError;
use crate::origins::Origins;
use crate::peer_clocks::{self, ClockStatus, PeerClocks};
use crate::peers::Peers;
use crate::random::Random;
use crate::record::{Content, Order, Record, Stamp};
use crate::recovery::{self, Recovery, RestoreError};
use crate::replica::{Entry, Replica};
use crate::sync_status::{SUSPENSION_MIN, SyncStatus};
use crate::wire::{Message, Position, VALUE_BYTES_MAX};
use crate::{Key, Table};

/// How long writes are batched before they are pushed to peers.
pub const BATCH: Duration = Duration::from_millis(20);
/// The interval of anti-entropy, at which a digest is sent to a random peer.
pub const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// An outgoing message. The caller may drop it, because anti-entropy repairs the loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transmit {
    /// The node to send the message to.
    pub to: NodeId,
    /// The message to send.
    pub message: Message,
}

/// Size and error statistics of a node's metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    /// The number of metadata logs that this node holds, including the one that it writes itself.
    pub logs: usize,
    /// The number of records in all logs, including tombstones.
    pub records: usize,
    /// The approximate memory use of all logs, in bytes.
    pub bytes: usize,
    /// The number of log deltas that were rejected.
    pub parts_refused: u64,
    /// The number of records that did not fit into this node's log. A node copies records into its own log
    /// when their writer is removed or restarts, and when it restores a snapshot.
    pub records_without_room: u64,
}

/// One control node's replica of the metadata that all control nodes have written.
///
/// - *Reads*: [`value`](Self::value), [`table`](Self::table), [`digest`](Self::digest),
///   [`status`](Self::status), [`snapshot`](Self::snapshot).
/// - *Writes*: [`set`](Self::set), [`remove`](Self::remove), [`restore`](Self::restore).
/// - *Inputs*: the `handle_…` methods, in any order.
///
/// After each input or write, call [`poll_transmit`](Self::poll_transmit) and
/// [`poll_event`](Self::poll_event) until they return `None`. Then [`poll_timeout`](Self::poll_timeout)
/// returns when to call [`handle_timeout`](Self::handle_timeout). The caller supplies both clocks: `now` must
/// never decrease, but `unix_ms` may. No call blocks.
///
/// This example drives two nodes manually:
///
/// ```rust
/// use std::time::{Duration, Instant};
/// use bytes::Bytes;
/// use phalanx_base::{Boot, Generation, NodeId};
/// use phalanx_metadata::{Key, Message, Metadata, MetadataConfig, Rule, Table};
///
/// let jobs = Table::new("jobs")?;
/// let config = MetadataConfig { tables: [(jobs.clone(), Rule::LastWriter)].into(), ..Default::default() };
/// let (mut now, mut unix_ms) = (Instant::now(), 1_700_000_000_000);
/// let boot = |name: &str| -> Result<Boot, Box<dyn std::error::Error>> {
///     Ok(Boot { node: NodeId::new(name)?, generation: Generation::from_u64(1) })
/// };
/// let roster = [boot("anna")?, boot("bela")?];
/// let mut nodes: Vec<Metadata> =
///     roster.iter().map(|boot| Metadata::new(boot.clone(), config.clone(), now, unix_ms, 1)).collect();
/// for node in &mut nodes {
///     node.handle_roster(now, &roster, &[roster[0].node.clone(), roster[1].node.clone()]);
///     for peer in &roster {
///         node.handle_peer_up(now, peer);
///     }
/// }
///
/// // Both write the same key; the later one wins.
/// let key = Key::new(jobs, "nightly")?;
/// nodes[1].set(now, unix_ms, &key, Bytes::from("at two"))?;
/// nodes[0].set(now, unix_ms + 1, &key, Bytes::from("at three"))?;
///
/// for _ in 0..100 {
///     (now, unix_ms) = (now + Duration::from_millis(10), unix_ms + 10);
///     for (from, to) in [(0, 1), (1, 0)] {
///         nodes[from].handle_timeout(now, unix_ms);
///         while let Some(transmit) = nodes[from].poll_transmit() {
///             let message = Message::decode(&transmit.message.encode())?;
///             nodes[to].handle_message(now, unix_ms, &roster[from].node, message)?;
///         }
///     }
/// }
///
/// assert_eq!(nodes[0].digest(), nodes[1].digest());
/// assert_eq!(nodes[1].value(&key).map(|entry| entry.value.as_ref()), Some(b"at three".as_slice()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Metadata {
    boot: Boot,
    replica: Replica,
    clock: HybridClock,
    clocks: PeerClocks,
    origins: Origins,
    peers: Peers,
    recovery: Recovery,
    sync_status: SyncStatus,
    /// Whether, at the last check, this node held records that it restored from disk and that are not in any
    /// node's log. When no such record is left, `is_announce_due` is set so that peers are notified.
    had_unconfirmed: bool,
    is_announce_due: bool,
    random: Random,
    /// The keys whose record in this node's log is overridden by a record in another node's log, each with
    /// the time since when it has been overridden.
    losing: SortedMap<Key, Instant>,
    /// The version up to which this node's own metadata log should be pushed to all peers.
    push_target: u64,
    flush_at: Option<Instant>,
    exchange_at: Instant,
    sweep_at: Instant,
    compact_at: Instant,
    /// The monotonic time of the last input. Outgoing messages are built as of this time.
    now: Instant,
    /// The wall-clock time that this node uses. It comes from the local clock, unless most nodes' clocks
    /// agree on a different time.
    unix_ms: u64,
    /// The time for issuing and checking timestamps. It equals `unix_ms`, unless the clock of this node's only
    /// peer is far ahead. That clock may be the wrong one, so nothing expires by this time.
    timestamp_ms: u64,
    /// Whether `timestamp_ms` has followed the peer's clock since the time was last confirmed.
    has_followed_peer: bool,
    /// The time of the local wall clock.
    wall_unix_ms: u64,
    /// An upper bound on the timestamps of the last-writer-wins records in this node's log. It is tracked
    /// because peers reject timestamps that are too far in the future.
    latest_unix_ms: u64,
    /// The wall time at which this node started, computed as the current effective wall time minus the
    /// uptime. `origin_ms_max` is the highest value that this field has had.
    origin_ms: i64,
    origin_ms_max: i64,
    deltas_refused: u64,
    records_dropped: u64,
}

impl Metadata {
    /// Creates an empty replica for a node that starts now. All randomness comes from `seed`.
    #[must_use]
    pub fn new(boot: Boot, config: MetadataConfig, now: Instant, unix_ms: u64, seed: u64) -> Self {
        let mut random = Random::new(seed);
        // A random phase keeps nodes that start together from running anti-entropy at the same time.
        let phase = Duration::from_millis(random.below(EXCHANGE_INTERVAL.as_millis() as u64));
        Self {
            replica: Replica::new(boot.clone(), config),
            clock: HybridClock::new(boot.node.clone()),
            clocks: PeerClocks::new(now),
            origins: Origins::new(now, boot.clone()),
            peers: Peers::default(),
            recovery: Recovery::new(now),
            sync_status: SyncStatus::new(now),
            had_unconfirmed: false,
            is_announce_due: false,
            random,
            losing: SortedMap::new(),
            push_target: 0,
            flush_at: None,
            exchange_at: now + phase,
            sweep_at: now + maintenance::SWEEP_INTERVAL,
            compact_at: now + maintenance::COMPACT_INTERVAL,
            now,
            unix_ms,
            timestamp_ms: unix_ms,
            has_followed_peer: false,
            wall_unix_ms: unix_ms,
            latest_unix_ms: 0,
            origin_ms: i64::MIN,
            origin_ms_max: i64::MIN,
            deltas_refused: 0,
            records_dropped: 0,
            boot,
        }
    }

    /// Returns the name and generation of the local node.
    #[must_use]
    pub fn boot(&self) -> &Boot {
        &self.boot
    }

    /// Returns the value of `key` after conflicts between the nodes' writes are resolved. Returns `None` if
    /// the key has no value or was removed.
    #[must_use]
    pub fn value(&self, key: &Key) -> Option<Entry<'_>> {
        self.replica.entry(key)
    }

    /// Returns the current value of each key in a table, ordered by key name. If several nodes wrote a key,
    /// this is the value that won the conflict.
    pub fn table<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = Entry<'a>> {
        self.replica.table(table)
    }

    /// Returns the current value of each key in a table, after conflicting writes have been resolved. See
    /// also [`table`](Self::table).
    #[must_use]
    pub fn known<'a>(&'a self, table: &'a Table) -> BTreeMap<&'a Key, &'a Bytes> {
        self.table(table).map(|entry| (entry.key, entry.value)).collect()
    }

    /// Returns the order of a key's winning record if that is a tombstone.
    #[doc(hidden)]
    #[must_use]
    pub fn removal(&self, key: &Key) -> Option<Order> {
        let (_, record) = self.replica.winner(key)?;
        self.value(key).is_none().then_some(record.order)
    }

    /// Returns the [`removal`](Self::removal) of each removed key of a table.
    #[doc(hidden)]
    pub fn removals<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = (&'a Key, Order)> {
        let keys = self.replica.winners().map(|(key, _)| key).filter(move |key| key.table() == table);
        keys.filter_map(|key| Some((key, self.removal(key)?)))
    }

    /// Returns each key with the Unix time in milliseconds of its last write, and its value unless it was removed.
    #[doc(hidden)]
    pub fn last_writes(&self) -> impl Iterator<Item = (Key, u64, Option<Bytes>)> {
        let value = |key| self.value(key).map(|entry| entry.value.clone());
        self.replica.winners().map(move |(key, record)| (key.clone(), record.timestamp.unix_ms, value(key)))
    }

    /// Returns whether this node is in sync with its peers. The node must have [finished
    /// syncing](Self::has_asked). It also must not have been rejecting a peer's log for clock skew the whole
    /// time since it started.
    ///
    /// Until the node is in sync, reads return the records restored from disk, which may be stale.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.has_asked() && (self.sync_status.has_synced() || !self.is_rejecting_log(true))
    }

    /// Returns whether this node has stopped waiting to sync with its peers. The wait ends in any of these
    /// cases:
    ///
    /// - The node has synced with all live control nodes, and they are a majority.
    /// - The live control nodes are not a majority.
    /// - [`LISTEN`](crate::LISTEN) has elapsed.
    ///
    /// The node syncs again when it regains a majority, and after it was suspended. It assumes a suspension
    /// after four seconds without input.
    #[must_use]
    pub fn has_asked(&self) -> bool {
        self.sync_status.is_settled()
    }

    /// Returns how many milliseconds this node's wall clock is ahead of most others, or behind if negative.
    /// Returns `None` if the skew is within ten minutes. If there are only two clocks and they differ, both
    /// nodes report the skew.
    #[must_use]
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        self.clocks.ahead_ms(self.now, self.wall_unix_ms)
    }

    /// Returns how many milliseconds the time that this node uses is ahead of its wall clock. It is 0 unless
    /// most clocks agree on another time.
    #[must_use]
    pub fn time_ahead_ms(&self) -> i64 {
        match self.clocks.status(self.now, self.wall_unix_ms) {
            ClockStatus::Skewed(by_ms) => by_ms,
            ClockStatus::InSync | ClockStatus::Unknown => 0,
        }
    }

    /// Returns this node's version vector: its position in each log, sorted by origin. Nodes with equal
    /// digests have the same logs.
    #[must_use]
    pub fn digest(&self) -> Vec<Position> {
        let position = |(origin, log): (&Boot, &crate::log::Log)| Position {
            origin: origin.clone(),
            known: log.known(),
            ahead: log.base() - log.known(),
        };
        // Omit empty logs, which are equivalent to absent ones.
        self.replica.logs().iter().filter(|(_, log)| log.base() > 0).map(position).collect()
    }

    /// Returns size and error statistics.
    #[must_use]
    pub fn status(&self) -> Status {
        let logs = self.replica.logs();
        Status {
            logs: logs.len(),
            records: logs.values().map(crate::log::Log::len).sum(),
            bytes: self.replica.bytes(),
            parts_refused: self.deltas_refused,
            records_without_room: self.records_dropped,
        }
    }

    /// Encodes all records of the [`Rule::LastWriter`] tables, including tombstones, for this node to persist
    /// so that they survive a restart of the whole cluster. Restored records that have not been rewritten yet
    /// are included.
    #[must_use]
    pub fn snapshot(&self, unix_ms: u64) -> Bytes {
        let is_last_writer = |key: &Key| self.replica.rule(key.table()) == Some(Rule::LastWriter);
        let winners = self.replica.winners().filter(|(key, _)| is_last_writer(key));
        // Keep the records of undeclared tables, which a later version of the application may read.
        let undeclared = self.replica.restored().iter();
        let undeclared = undeclared.filter(|(key, _)| self.replica.rule(key.table()).is_none());
        let records: SortedMap<_, _> = winners.chain(undeclared).collect();
        let coverage = self.recovery.coverage(self.now, self.time(unix_ms));
        recovery::encode(&self.boot.node, coverage, records.into_iter())
    }

    /// Restores a snapshot and returns its number of records. Preferably call this before handling the first
    /// message from a peer.
    ///
    /// Local readers see the records at once, until newer ones arrive from peers. The records are not
    /// replicated yet, because they may be stale: the node first syncs with its peers, for at most
    /// [`LISTEN`](crate::LISTEN). If a record is then still missing from every node's log, one of the nodes
    /// that restored it writes it again, with its original timestamp.
    ///
    /// # Errors
    /// Returns [`RestoreError`], and changes nothing, if the snapshot is invalid or too large.
    pub fn restore(&mut self, now: Instant, unix_ms: u64, snapshot: &[u8]) -> Result<usize, RestoreError> {
        self.tick(now, unix_ms);
        if snapshot.len() > self.replica.config().limits.total_bytes_max {
            return Err(RestoreError::TooLarge { bytes: snapshot.len() });
        }
        let decoded = recovery::decode(snapshot)?;
        let count = decoded.records.len();
        // New writes must get later timestamps than the restored records.
        decoded.records.values().for_each(|record| self.clock.advance_to(&record.timestamp));
        self.recovery.start(now, decoded.coverage);
        self.replica.set_restored(decoded.records);
        Ok(count)
    }

    /// Sets the roster. `known` lists every control node that has not been evicted, with its generation.
    /// `live` lists those that are alive. Call this on every roster change, because the roster determines
    /// which logs are accepted and kept, and which node takes over the records of departed nodes.
    ///
    /// A node that is no longer in `known` counts as removed. The live nodes take over its
    /// [`Rule::LastWriter`] records, and its other records are dropped after
    /// [`REMOVED_KEPT`](crate::REMOVED_KEPT). At most [`NODES_MAX`](crate::NODES_MAX) nodes are accepted.
    pub fn handle_roster(&mut self, now: Instant, known: &[Boot], live: &[NodeId]) {
        self.advance(now);
        self.origins.set_roster(now, known, live);
        self.peers.clear_declined();
        self.resume_exchanges();
        self.update_sync_status();
    }

    /// Handles a new link to the control node `peer`, and records its generation.
    pub fn handle_peer_up(&mut self, now: Instant, peer: &Boot) {
        self.advance(now);
        self.origins.handle_link(now, peer);
        self.clocks.forget(&peer.node);
        if peer.node != self.boot.node && self.peers.up(&peer.node, self.push_target) {
            self.pull_from_new_peer();
        }
    }

    /// Handles the loss of the last link to a control node.
    pub fn handle_peer_down(&mut self, node: &NodeId) {
        self.peers.down(node);
        self.clocks.forget(node);
    }

    /// Runs the periodic work that is due. Call it at the time from [`poll_timeout`](Self::poll_timeout);
    /// calling it at other times is harmless.
    pub fn handle_timeout(&mut self, now: Instant, unix_ms: u64) {
        self.tick(now, unix_ms);
        if self.sweep_at <= now {
            self.sweep_at = now + maintenance::SWEEP_INTERVAL;
            self.sweep();
        }
        if self.compact_at <= now {
            self.compact_at = now + maintenance::COMPACT_INTERVAL;
            self.compact();
        }
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush_at = None;
            self.push_target = self.replica.own_log().known();
            if std::mem::take(&mut self.is_announce_due) {
                self.peers.send_digest_to_all();
            }
        }
        if self.exchange_at <= now {
            self.exchange_at = now + EXCHANGE_INTERVAL;
            self.exchange();
        }
        self.pull_from_new_peer();
        self.advance_recovery();
        self.correct_timestamps();
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let fixed = self.exchange_at.min(self.sweep_at).min(self.compact_at);
        Some(self.flush_at.map_or(fixed, |flush_at| flush_at.min(fixed)))
    }

    /// Returns the next change in the values that readers see.
    pub fn poll_event(&mut self) -> Option<MetadataEvent> {
        self.replica.changes.pop()
    }

    /// Advances the monotonic time to `now`. A large jump means that this node was suspended, so its peers
    /// might have taken over its work in the meantime.
    fn advance(&mut self, now: Instant) {
        if now.saturating_duration_since(self.now) >= SUSPENSION_MIN {
            self.sync_status.resume(now);
        }
        self.now = self.now.max(now);
    }

    fn tick(&mut self, now: Instant, unix_ms: u64) {
        self.advance(now);
        (self.wall_unix_ms, self.unix_ms) = (unix_ms, self.time(unix_ms));
        let lead_ms = self.origins.is_pair().then(|| self.clocks.median(self.now, self.unix_ms)).flatten();
        let lead_ms = lead_ms.filter(|lead_ms| *lead_ms > WRITE_AHEAD_MS_MAX as i64);
        self.timestamp_ms = self.unix_ms.saturating_add_signed(lead_ms.unwrap_or(0));
        self.has_followed_peer |= lead_ms.is_some();
        let origin_ms = self.clocks.origin_ms(self.now, self.timestamp_ms);
        if !peer_clocks::agree(origin_ms, self.origin_ms) {
            // Logs that were rejected for their timestamps may be acceptable now.
            self.peers.clear_declined();
        }
        (self.origin_ms, self.origin_ms_max) = (origin_ms, self.origin_ms_max.max(origin_ms));
    }

    /// Converts `unix_ms`, a reading of the local wall clock, to the time to use. The reading is corrected if
    /// this node's clock is skewed relative to those of the other control nodes.
    fn time(&self, unix_ms: u64) -> u64 {
        match self.clocks.status(self.now, unix_ms) {
            ClockStatus::Skewed(by_ms) if !planted!("own-clock-only") => unix_ms.saturating_add_signed(by_ms),
            _ => unix_ms,
        }
    }

    /// Schedules a push of the local log, batched with any further writes within `BATCH`.
    fn flush_soon(&mut self) {
        self.flush_at.get_or_insert(self.now + BATCH);
    }
}

// Local writes and removals.
impl Metadata {
    /// Writes a value to a [`Rule::Single`] or [`Rule::LastWriter`] table, and returns its timestamp. Local
    /// readers see it at once, and it is pushed to peers within [`BATCH`](crate::BATCH).
    ///
    /// # Errors
    /// Returns [`WriteError`], and changes nothing, if the write is not allowed or does not fit.
    pub fn set(&mut self, now: Instant, unix_ms: u64, key: &Key, value: Bytes) -> Result<Stamp, WriteError> {
        self.tick(now, unix_ms);
        self.write(key, None, Content::Value(value))
    }

    /// Writes a value to a [`Rule::Greatest`] table, in which the record with the greatest `order` wins.
    /// Returns the write's timestamp.
    ///
    /// # Errors
    /// Returns [`WriteError::Outranked`] if a record with a greater order is known, or another [`WriteError`]
    /// if the write is not allowed or does not fit. Nothing is changed.
    pub fn set_ordered(
        &mut self,
        now: Instant,
        unix_ms: u64,
        key: &Key,
        order: Order,
        value: Bytes,
    ) -> Result<Stamp, WriteError> {
        self.tick(now, unix_ms);
        self.write(key, Some(order), Content::Value(value))
    }

    /// Removes a key by writing a tombstone: any key of a [`Rule::LastWriter`] table, or one of this node's
    /// keys in a [`Rule::Single`] table. Returns the tombstone's timestamp, or `None` if the key had no
    /// value. Shortly after a start, a last-writer-wins tombstone is always written, because peers may hold
    /// restored records that are not visible here yet.
    ///
    /// # Errors
    /// Returns [`WriteError`], and changes nothing, if the removal is not allowed or does not fit.
    pub fn remove(&mut self, now: Instant, unix_ms: u64, key: &Key) -> Result<Option<Stamp>, WriteError> {
        self.tick(now, unix_ms);
        self.write_tombstone(key, None)
    }

    /// Removes a key from a [`Rule::Greatest`] table, in which the write with the greatest `Order` wins. The
    /// removal fails if the key's record has a greater order than `order`. Returns the tombstone's timestamp,
    /// or `None` if the key had no value.
    ///
    /// # Errors
    /// Returns [`WriteError`], and changes nothing, if the removal is outranked, is not allowed or does not
    /// fit.
    pub fn remove_ordered(
        &mut self,
        now: Instant,
        unix_ms: u64,
        key: &Key,
        order: Order,
    ) -> Result<Option<Stamp>, WriteError> {
        self.tick(now, unix_ms);
        self.write_tombstone(key, Some(order))
    }

    fn write_tombstone(&mut self, key: &Key, order: Option<Order>) -> Result<Option<Stamp>, WriteError> {
        let rule = self.check_write(key, order, &Content::Removed)?;
        let may_be_restored = rule == Rule::LastWriter && self.recovery.is_fresh(self.now);
        if self.replica.entry(key).is_none() && !may_be_restored {
            return Ok(None);
        }
        self.write(key, order, Content::Removed).map(Some)
    }

    fn write(&mut self, key: &Key, order: Option<Order>, content: Content) -> Result<Stamp, WriteError> {
        let rule = self.check_write(key, order, &content)?;
        if let Some((_, winner)) = self.replica.winner(key) {
            self.clock.observe(self.timestamp_ms, &winner.timestamp);
        }
        let timestamp = self.clock.tick(self.clocks.fastest(self.now, self.timestamp_ms));
        let record = Record { timestamp: timestamp.clone(), order: order.unwrap_or_default(), content };
        let beaten = self.replica.winner(key).is_some_and(|(origin, winner)| {
            record.compare(&self.boot, winner, origin, rule) == Ordering::Less
        });
        match rule {
            Rule::LastWriter if beaten => return Err(WriteError::ClockBehind),
            Rule::Greatest if beaten => return Err(WriteError::Outranked { key: key.clone() }),
            _ if !self.replica.has_capacity(key, &record) => return Err(WriteError::Full),
            _ => {}
        }
        self.append(key, record);
        Ok(timestamp)
    }

    fn check_write(&self, key: &Key, order: Option<Order>, content: &Content) -> Result<Rule, WriteError> {
        let table = key.table();
        let rule =
            self.replica.rule(table).ok_or_else(|| WriteError::UnknownTable { table: table.clone() })?;
        let needs_order = rule == Rule::Greatest;
        if needs_order != order.is_some() {
            return Err(WriteError::WrongRule { table: table.clone(), needs_order });
        }
        if rule == Rule::Single && !key.belongs_to(&self.boot.node) {
            return Err(WriteError::NotOwnKey { key: key.clone() });
        }
        match content {
            Content::Value(value) if value.len() > VALUE_BYTES_MAX => {
                Err(WriteError::ValueTooLarge { bytes: value.len() })
            }
            _ => Ok(rule),
        }
    }
}
