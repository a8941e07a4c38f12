//! Retained messages: at most one per topic, replicated to all control nodes.
//!
//! The messages are stored in a last-writer-wins table of `phalanx-metadata`. A separate index by topic
//! serves filter lookups.

mod backfill;
mod index;
mod parts;
mod value;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use backfill::Correction;
use bytes::Bytes;
use index::Index;
pub use index::RetainedPlace;
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Boot, NodeId};
use phalanx_metadata::{
    Key, Limits, Metadata, MetadataConfig, MetadataEvent, Order, RestoreError, Rule, Table, WriteError,
};

use crate::filter::Filter;
use crate::message::{MESSAGE_BYTES_MAX, Message};
use crate::now::Now;
use crate::topic::TopicName;

/// Limits on the number and total size of retained messages.
#[derive(Debug, Clone, Copy)]
struct Caps {
    messages: usize,
    /// The maximum total size in bytes, including topics and properties.
    bytes: usize,
}

const CAPS: Caps = Caps { messages: 262_144, bytes: 256 << 20 };

/// The limits of the metadata table of retained messages. They must be the same on all nodes.
///
/// Tombstones last an hour, so each node's log has capacity for the maximum number of messages plus as many
/// tombstones. The limits also allow for several nodes writing to the same topic, because those records
/// coexist for a few minutes.
const LIMITS: Limits =
    Limits { log_records_max: 2 * CAPS.messages, log_bytes_max: 512 << 20, total_bytes_max: 1 << 30 };

/// The table size at which this node stops writing. The remaining headroom is for concurrent writes by other
/// nodes.
const WRITTEN_BYTES_MAX: usize = LIMITS.total_bytes_max / 4 * 3;

/// How often expired messages are removed, at most `EXPIRED_MAX` at a time. Removal is not urgent because
/// lookups already skip them.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRED_MAX: usize = 4_096;

/// The maximum number of replicated messages that are queued for `poll_update`. Only the initial sync with
/// another node delivers more than this at once. Exceeding the limit then is harmless, because subscribers
/// wait for that sync anyway.
const UPDATES_MAX: usize = 4_096;

/// The delay before rechecking an expired message that its origin node has not removed yet.
const EXPIRY_RECHECK_MS: u64 = 60_000;

/// The reason why a message was not retained. The topic's previous retained message is removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RetainedError {
    /// The message exceeds the size limit for retained messages.
    #[error(
        "the retained message has {bytes} bytes with its topic and properties, but the limit is \
         {MESSAGE_BYTES_MAX}: shorten it"
    )]
    TooLarge {
        /// The size of the message, including its topic and properties.
        bytes: usize,
    },
    /// The cluster has reached its limit on the number or total size of retained messages.
    #[error(
        "the cluster's limit on retained messages is reached: clear unused topics by publishing an \
         empty retained message to each"
    )]
    Full,
    /// The metadata store rejected the write for another reason.
    #[error(transparent)]
    Refused(WriteError),
}

impl From<WriteError> for RetainedError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Full => Self::Full,
            WriteError::ValueTooLarge { bytes } => Self::TooLarge { bytes },
            error => Self::Refused(error),
        }
    }
}

/// Identifies the MQTT connection whose will a retained message is.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WillTag {
    client: u64,
    /// When the client connected, in milliseconds since the Unix epoch.
    pub since_unix_ms: u64,
}

impl WillTag {
    #[must_use]
    pub fn new(client: &str, since_unix_ms: u64) -> Self {
        let mut hash = [0; 8];
        blake3::Hasher::new().update(client.as_bytes()).finalize_xof().fill(&mut hash);
        Self { client: u64::from_le_bytes(hash), since_unix_ms }
    }

    /// Returns the hash of the client ID.
    #[must_use]
    pub fn client(self) -> u64 {
        self.client
    }
}

/// A topic whose retained message has been replaced by a will from another node.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Displaced {
    pub topic: TopicName,
    pub will: WillTag,
    /// The retained message before the will.
    pub previous: Option<Arc<Message>>,
}

/// This node's replica of the retained messages.
#[derive(Debug)]
pub(crate) struct Retained {
    me: Boot,
    table: Table,
    metadata: Metadata,
    /// The other live control nodes.
    peers: SortedMap<NodeId, Boot>,
    entries: BTreeMap<Key, RetainedEntry>,
    index: Index,
    /// The keys of expiring messages, ordered by the Unix time in milliseconds at which to check them.
    expiry_checks: SortedSet<(u64, Key)>,
    expire_at: Instant,
    bytes: usize,
    caps: Caps,
    refused: u64,
    changes: u64,
    /// The retained messages that recently arrived from other nodes. They are kept for subscribers that
    /// subscribed just before these messages arrived.
    updates: VecDeque<Arc<Message>>,
    displaced: SortedMap<Key, Displaced>,
    sweeper: parts::Sweeper,
    backfill: backfill::Backfill,
    last_timeout: Instant,
}

#[derive(Debug)]
struct RetainedEntry {
    message: Arc<Message>,
    /// The record under the topic's key: the encoded message, or the manifest of its parts.
    stored: Bytes,
    /// The size of the encoded message.
    bytes: usize,
    check_at_unix_ms: Option<u64>,
}

impl Retained {
    pub(crate) fn new(now: Now, me: Boot, seed: u64) -> Self {
        let table = Table::new("retained").expect("the table name is valid");
        let config = MetadataConfig { tables: [(table.clone(), Rule::LastWriter)].into(), limits: LIMITS };
        Self {
            metadata: Metadata::new(me.clone(), config, now.at, now.unix_ms, seed),
            me,
            table,
            peers: SortedMap::new(),
            entries: BTreeMap::new(),
            index: Index::default(),
            expiry_checks: SortedSet::new(),
            expire_at: now.at + EXPIRY_INTERVAL,
            bytes: 0,
            caps: CAPS,
            refused: 0,
            changes: 0,
            updates: VecDeque::new(),
            displaced: SortedMap::new(),
            sweeper: parts::Sweeper::default(),
            backfill: backfill::Backfill::default(),
            last_timeout: now.at,
        }
    }

    /// Replaces the retained message of the message's topic. An empty or expired message only removes the
    /// previous one.
    pub(crate) fn set(&mut self, now: Now, message: &Message) -> Result<(), RetainedError> {
        let written = self.write(now, message);
        let update_count = self.updates.len();
        self.apply_events(now);
        // Local subscribers get this message from the publish itself.
        self.updates.truncate(update_count);
        self.backfill.handle_delivered(now.at, None, message);
        written
    }

    fn write(&mut self, now: Now, message: &Message) -> Result<(), RetainedError> {
        let key = self.key(&message.topic);
        if message.payload.is_empty() || message.expires_at.is_some_and(|at| at <= now.at) {
            self.metadata.remove(now.at, now.unix_ms, &key)?;
            return Ok(());
        }
        let value = value::encode(self.fastest_time(self.cluster_time(now)), message);
        let previous_len = self.entries.get(&key).map(|kept| kept.bytes);
        let messages = self.entries.len() + usize::from(previous_len.is_none());
        let bytes = self.bytes - previous_len.unwrap_or(0) + value.len();
        let written = self.metadata.status().bytes + value.len();
        if messages > self.caps.messages || bytes > self.caps.bytes || written > WRITTEN_BYTES_MAX {
            return Err(RetainedError::Full);
        }
        Ok(parts::write(&mut self.metadata, now, &key, value)?)
    }

    /// Removes the retained message of a topic whose new message cannot be stored.
    pub(crate) fn discard(&mut self, now: Now, topic: &TopicName) {
        // The caller reports the first failure. This one occurs only if not even a tombstone can be written.
        let _ = self.set(now, &Message::new(topic.clone(), Bytes::new()));
    }

    pub(crate) fn tag_will(&mut self, now: Now, topic: &TopicName, tag: WillTag) {
        self.metadata.set_tag(&self.key(topic), Order(tag.client, tag.since_unix_ms));
        self.apply_events(now);
    }

    pub(crate) fn poll_displaced(&mut self) -> Option<Displaced> {
        self.displaced.pop_first().map(|(_, displaced)| displaced)
    }

    pub(crate) fn logical_time(&self) -> (u64, u32) {
        self.metadata.logical_time()
    }

    pub(crate) fn observe(&mut self, now: Now, time: (u64, u32)) {
        self.metadata.observe(now.at, now.unix_ms, time);
    }

    /// Returns the version of this node's latest write.
    pub(crate) fn version(&self) -> u64 {
        self.metadata.version()
    }

    /// Returns the version up to which this node has the writes of `origin`.
    pub(crate) fn replicated_version(&self, origin: &Boot) -> u64 {
        self.metadata.replicated_version(origin)
    }

    /// Ends the batching delay for all writes so far.
    pub(crate) fn flush(&mut self) {
        self.metadata.flush();
    }

    /// Returns the first message that matches `filter` and follows the topic `after`. Topics are ordered
    /// level by level.
    pub(crate) fn next(&self, now: Now, filter: &Filter, after: Option<&TopicName>) -> Option<Arc<Message>> {
        let mut place = after.map_or_else(RetainedPlace::default, RetainedPlace::after);
        let mut budget = usize::MAX;
        self.find(now, filter, &mut place, &mut budget)
    }

    /// Returns the next message that matches `filter` from the cursor `place` on, examining at most `budget`
    /// topics.
    pub(crate) fn find(
        &self,
        now: Now,
        filter: &Filter,
        place: &mut RetainedPlace,
        budget: &mut usize,
    ) -> Option<Arc<Message>> {
        let is_visible = |message: &Message| message.expires_at.is_none_or(|at| at > now.at);
        self.index.next(filter, place, budget, is_visible).cloned()
    }

    /// Returns the number of retained messages and their total size in bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.entries.len() as u64, self.bytes as u64)
    }

    /// Returns the number of updates from other nodes that were rejected. Rejections indicate a faulty node
    /// or a wrong clock.
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    /// Returns a counter that increases whenever a retained message changes.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the next retained message that has been replicated from another node since the last call.
    pub(crate) fn poll_update(&mut self) -> Option<Arc<Message>> {
        self.updates.pop_front()
    }

    /// Returns whether the initial sync with the other nodes has finished or timed out.
    pub(crate) fn is_synced(&self) -> bool {
        self.metadata.has_asked() && !self.metadata.awaits_restored()
    }

    /// Updates the set of known control nodes and which of them are alive.
    pub(crate) fn handle_peers(&mut self, now: Now, known: &[Boot], live: &[NodeId]) {
        self.metadata.handle_roster(now.at, known, live);
        let others = known.iter().filter(|boot| boot.node != self.me.node && live.contains(&boot.node));
        let others: SortedMap<NodeId, Boot> = others.map(|boot| (boot.node.clone(), boot.clone())).collect();
        for node in self.peers.keys().filter(|node| !others.contains_key(*node)) {
            self.metadata.handle_peer_down(node);
        }
        for boot in others.values().filter(|boot| self.peers.get(&boot.node) != Some(boot)) {
            self.metadata.handle_peer_up(now.at, boot);
        }
        self.peers = others;

        let others = known.iter().map(|boot| &boot.node).filter(|node| **node != self.me.node);
        self.backfill.set_peers(others.map(|node| (node, live.contains(node))));
        self.apply_events(now);
    }

    /// Applies a retained-message update from another node.
    pub(crate) fn handle_message(&mut self, now: Now, from: &NodeId, message: &[u8]) {
        self.backfill.begin_update(|node| node == from || self.peers.contains_key(node));
        let is_accepted = phalanx_metadata::Message::decode(message)
            .is_ok_and(|message| self.metadata.handle_message(now.at, now.unix_ms, from, message).is_ok());
        if !is_accepted {
            self.refused += 1;
            self.backfill.note_refusal(now.at);
        }

        // Even a rejected update may have been applied in part.
        self.apply_events(now);
        self.backfill.end_update(now.at, |node| self.metadata.has_synced_with(node));
    }

    /// Notes that local subscribers receive a message from another node.
    pub(crate) fn handle_forwarded(&mut self, now: Now, from: &NodeId, message: &Message) {
        if message.retain {
            self.backfill.handle_delivered(now.at, Some(from), message);
        }
    }

    /// Notes that other nodes may have written or queued messages while they could not reach this one.
    pub(crate) fn note_outage(&mut self, now: Now) {
        self.backfill.note_outage(now.at);
    }

    pub(crate) fn poll_backfill(&mut self, now: Now) -> Option<Correction> {
        let mut backfill = std::mem::take(&mut self.backfill);
        let is_syncing =
            |node: &NodeId| self.peers.contains_key(node) && !self.metadata.has_synced_with(node);
        let correction = backfill.poll(now.at, |topic| self.current(now, topic), is_syncing);
        self.backfill = backfill;
        correction
    }

    /// Returns a topic's retained message, or an empty one.
    pub(crate) fn current(&self, now: Now, topic: TopicName) -> Arc<Message> {
        let stored = self.entries.get(&key_of(&self.table, &topic)).map(|entry| entry.message.clone());
        let current = stored.filter(|message| message.expires_at.is_none_or(|at| at > now.at));
        current.unwrap_or_else(|| Arc::new(Message { retain: true, ..Message::new(topic, Bytes::new()) }))
    }

    pub(crate) fn has_synced(&self) -> bool {
        self.peers.keys().all(|node| self.metadata.has_synced_with(node))
    }

    pub(crate) fn forget_delivered(&mut self, topic: &TopicName) {
        self.backfill.forget_delivered(topic);
    }

    /// Returns the next replication message for a node. The protocol tolerates its loss.
    pub(crate) fn poll_transmit(&mut self, to: &NodeId) -> Option<Bytes> {
        self.metadata.poll_transmit_to(to).map(|message| message.encode())
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must next be called.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let expire_at = (!self.expiry_checks.is_empty()).then_some(self.expire_at);
        [self.metadata.poll_timeout(), expire_at, self.backfill.poll_timeout(self.last_timeout)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Runs the replication timers and removes expired messages.
    pub(crate) fn handle_timeout(&mut self, now: Now) {
        self.last_timeout = now.at;
        self.metadata.handle_timeout(now.at, now.unix_ms);
        self.sweeper.sweep(&mut self.metadata, now);
        self.apply_events(now);
        if self.expire_at <= now.at {
            self.expire_at = now.at + EXPIRY_INTERVAL;
            self.expire(now);
        }
    }

    /// Serializes all retained messages so that they can be persisted.
    pub(crate) fn snapshot(&self, now: Now) -> Bytes {
        self.metadata.snapshot(now.unix_ms)
    }

    /// Restores the retained messages from a snapshot.
    pub(crate) fn restore(&mut self, now: Now, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.metadata.restore(now.at, now.unix_ms, snapshot)?;
        self.apply_events(now);
        Ok(())
    }

    fn key(&self, topic: &TopicName) -> Key {
        key_of(&self.table, topic)
    }

    /// Corrects `now` to the time that most nodes agree on, so that a node with a wrong clock neither expires
    /// messages early nor keeps them forever.
    pub(crate) fn cluster_time(&self, now: Now) -> Now {
        Now { unix_ms: now.unix_ms.saturating_add_signed(self.metadata.time_ahead_ms()), ..now }
    }

    /// Advances a [`cluster_time`](Self::cluster_time) to the cluster's fastest clock. Expiry times are stored by
    /// that clock, so that a message expires on all nodes at once.
    fn fastest_time(&self, now: Now) -> Now {
        Now { unix_ms: self.metadata.fastest_clock(now.at, now.unix_ms), ..now }
    }

    pub(crate) fn is_time_confirmed(&self) -> bool {
        self.metadata.is_time_confirmed()
    }

    /// Applies the metadata table's pending change events to the index.
    fn apply_events(&mut self, now: Now) {
        let Some(mut event) = self.metadata.poll_event() else { return };
        let now = self.cluster_time(now);
        loop {
            match event {
                MetadataEvent::Changed(key) => self.refresh_entry(now, &key),
                MetadataEvent::Everything => {
                    let stored = self.metadata.table(&self.table).map(|entry| entry.key);
                    let known = self.entries.keys().chain(&self.sweeper.parts);
                    let keys: BTreeSet<Key> = stored.chain(known).cloned().collect();
                    keys.iter().for_each(|key| self.refresh_entry(now, key));
                }
            }
            match self.metadata.poll_event() {
                Some(next) => event = next,
                None => return,
            }
        }
    }

    fn refresh_entry(&mut self, now: Now, key: &Key) {
        let stored = self.metadata.value(key).map(|entry| entry.value.clone());
        if let Some((owner, _)) = parts::owner(key) {
            if stored.is_none() {
                self.changes += u64::from(self.sweeper.parts.remove(key));
                return;
            }
            self.sweeper.parts.insert(key.clone());
            // A part can arrive after its manifest if different nodes have adopted them.
            return self.refresh_entry(now, &owner);
        }
        let before = self.entries.get(key).map(|previous| &previous.stored);
        if before.zip(stored.as_ref()).is_some_and(|(one, other)| one.as_ptr_range() == other.as_ptr_range())
        {
            return;
        }
        let will = self.metadata.tag(key);
        let is_different = before != stored.as_ref();
        self.changes += 1;
        let previous = self.remove_entry(key);
        let current = stored.and_then(|stored| self.insert_entry(now, key, stored));
        let changed = current.as_ref().or(previous.as_ref()).filter(|_| is_different);
        if let Some(message) = changed {
            self.backfill.handle_change(now.at, &message.topic);
        }
        let Some(Order(client, since_unix_ms)) = will else {
            self.displaced.remove(key);
            return;
        };
        if let Some(message) = changed {
            let (topic, will) = (message.topic.clone(), WillTag { client, since_unix_ms });
            // After several wills in a row, keep the message that the first one replaced.
            self.displaced.entry(key.clone()).or_insert(Displaced { topic, will, previous }).will = will;
        }
    }

    /// Indexes a stored record. A value in a newer format stays in the table but is not served.
    fn insert_entry(&mut self, now: Now, key: &Key, stored: Bytes) -> Option<Arc<Message>> {
        let value = parts::read(&self.metadata, key, &stored)?;
        let fastest = self.fastest_time(now);
        let (message, expires_unix_ms) = value::decode(fastest, &value)?;
        let check_at_unix_ms = expires_unix_ms.map(|it| it.saturating_sub(fastest.unix_ms - now.unix_ms));
        if self.key(&message.topic) != *key {
            return None;
        }
        let (message, bytes) = (Arc::new(message), value.len());
        self.bytes += bytes;
        if self.updates.len() == UPDATES_MAX {
            self.updates.pop_front();
        }
        self.updates.push_back(message.clone());
        self.index.insert(message.clone());
        self.expiry_checks.extend(check_at_unix_ms.map(|unix_ms| (unix_ms, key.clone())));
        self.entries
            .insert(key.clone(), RetainedEntry { message: message.clone(), stored, bytes, check_at_unix_ms });
        Some(message)
    }

    fn remove_entry(&mut self, key: &Key) -> Option<Arc<Message>> {
        let RetainedEntry { message, bytes, check_at_unix_ms, .. } = self.entries.remove(key)?;
        self.bytes -= bytes;
        self.index.remove(&message.topic);
        if let Some(unix_ms) = check_at_unix_ms {
            self.expiry_checks.remove(&(unix_ms, key.clone()));
        }
        Some(message)
    }

    /// Removes the expired retained messages that this node wrote itself. Every other message is left to the
    /// node that wrote it, so that only one node writes a tombstone for each message.
    fn expire(&mut self, now: Now) {
        let unix_ms = self.cluster_time(now).unix_ms;
        for _ in 0..EXPIRED_MAX {
            if self.expiry_checks.first().is_none_or(|(check_at, _)| *check_at > unix_ms) {
                break;
            }
            let Some((_, key)) = self.expiry_checks.pop_first() else { break };
            let is_own = self.metadata.value(&key).is_some_and(|entry| *entry.origin == self.me);
            // Wait for the initial sync: another node may have overwritten an entry that was restored from
            // disk.
            let is_removed = is_own
                && self.metadata.has_asked()
                && self.metadata.remove(now.at, now.unix_ms, &key).is_ok();
            if !is_removed && let Some(kept) = self.entries.get_mut(&key) {
                let check_at = unix_ms + EXPIRY_RECHECK_MS;
                kept.check_at_unix_ms = Some(check_at);
                self.expiry_checks.insert((check_at, key));
            }
        }
        self.apply_events(now);
    }
}

/// Returns the key under which a topic is stored in the metadata table. Topics can be longer than keys, so the key
/// is a 160-bit hash of the topic. The hash is long enough that a client cannot find a collision and use it to
/// overwrite a topic without permission.
fn key_of(table: &Table, topic: &TopicName) -> Key {
    let hash = blake3::hash(topic.as_str().as_bytes()).to_hex();
    Key::new(table.clone(), &hash[..40]).expect("40 hex digits are a valid key name")
}

#[cfg(test)]
mod tests;
