//! A node's copy of the message log, with the number of sessions that still need each message.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::sorted::{Entry, SortedMap, SortedSet};
use phalanx_topics::{Message, Now, TopicName};

use super::record::{Position, StoredChunk, StoredMessage, decode, encode};

#[derive(Debug)]
pub(super) struct Logged {
    pub(super) message: Arc<Message>,
    /// The publisher's client ID, if it has a durable session.
    pub(super) from: Option<String>,
    /// For a will, the hash of the client ID and the Unix time in milliseconds at which it connected.
    pub(super) will_of: Option<(u64, u64)>,
    chunk: u64,
    /// The stored expiry of a message from a backlog, until it has been compared with the wall clock.
    expires_unix_ms: Option<u64>,
}

impl Logged {
    pub(super) fn is_from(&self, client: &str) -> bool {
        self.from.as_deref() == Some(client)
    }
}

#[derive(Debug)]
struct Chunk {
    revision: u64,
    bytes: usize,
    positions: Vec<Position>,
}

/// A change that frees the space of messages that no session needs.
#[derive(Debug)]
pub(super) enum Trim {
    Delete,
    /// Replaces the chunk that has this revision with its remaining messages.
    Compact(u64, Bytes),
}

#[derive(Debug, Default)]
pub(super) struct Log {
    messages: SortedMap<Position, Logged>,
    chunks: SortedMap<u64, Chunk>,
    /// The number of queues and in-flight windows that refer to each position.
    pins: SortedMap<Position, u32>,
    /// The chunks that may contain unneeded messages.
    pub(super) candidates: SortedSet<u64>,
    /// The stored size of all chunks.
    pub(super) bytes: usize,
    /// The size of the messages on each topic.
    topics: SortedMap<TopicName, usize>,
    /// The messages that the current changes have deleted.
    removed: Vec<Position>,
}

impl Log {
    pub(super) fn get(&self, position: Position) -> Option<&Logged> {
        self.messages.get(&position)
    }

    pub(super) fn topic_bytes(&self, topic: &TopicName) -> usize {
        self.topics.get(topic).copied().unwrap_or(0)
    }

    pub(super) fn positions(&self) -> Vec<Position> {
        self.messages.keys().copied().collect()
    }

    /// Adds, replaces or removes a chunk. Appends the positions of its new messages to `added`. A chunk in an
    /// unknown format is left alone.
    pub(super) fn update(
        &mut self,
        now: Now,
        number: u64,
        stored: Option<(u64, Bytes)>,
        is_backlog: bool,
        added: &mut Vec<Position>,
    ) {
        let mut known = SortedMap::new();
        if let Some(old) = self.chunks.remove(&number) {
            self.bytes -= old.bytes;
            known.extend(old.positions.iter().filter_map(|position| self.messages.remove_entry(position)));
        }
        for Logged { message, .. } in known.values() {
            let Entry::Occupied(mut bytes) = self.topics.entry(message.topic.clone()) else { continue };
            *bytes.get_mut() -= message.bytes();
            if *bytes.get() == 0 {
                bytes.remove();
            }
        }
        self.candidates.remove(&number);
        if let Some((revision, value)) = stored {
            self.insert(now, (number, revision, &value), is_backlog, &mut known, added);
        }
        self.removed.extend(known.into_keys());
    }

    /// Returns the messages that were removed since the last call although a session refers to them. That happens when
    /// another node has made space.
    pub(super) fn take_removed_pinned(&mut self) -> SortedSet<Position> {
        self.removed.drain(..).filter(|position| self.pins.contains_key(position)).collect()
    }

    /// Returns the size of a message, or 0 if it is not in the log.
    pub(super) fn message_bytes(&self, position: Position) -> usize {
        self.get(position).map_or(0, |logged| logged.message.bytes())
    }

    /// Returns the stored size of a chunk.
    pub(super) fn chunk_bytes(&self, number: u64) -> usize {
        self.chunks.get(&number).map_or(0, |chunk| chunk.bytes)
    }

    /// Adds a chunk. Takes its messages out of `known`, or else appends their positions to `added`.
    fn insert(
        &mut self,
        now: Now,
        (number, revision, value): (u64, u64, &[u8]),
        is_backlog: bool,
        known: &mut SortedMap<Position, Logged>,
        added: &mut Vec<Position>,
    ) {
        let Some(StoredChunk { origin, messages }) = decode(value) else { return };
        let mut positions = Vec::with_capacity(messages.len());
        for stored in messages {
            let position = Position { revision: origin.unwrap_or(revision), serial: stored.serial };
            let logged = known.remove(&position).or_else(|| {
                added.push(position);
                Some(Logged {
                    message: Arc::new(Message::from_bytes(now, &stored.message)?),
                    from: stored.from,
                    will_of: stored.will_of,
                    chunk: number,
                    expires_unix_ms: stored.expires_unix_ms.filter(|_| is_backlog),
                })
            });
            if let Some(logged) = logged {
                *self.topics.entry(logged.message.topic.clone()).or_default() += logged.message.bytes();
                self.messages.insert(position, logged);
                positions.push(position);
            }
        }
        self.bytes += value.len();
        self.chunks.insert(number, Chunk { revision, bytes: value.len(), positions });
        self.candidates.insert(number);
    }

    /// Brings the expiry of the messages from a backlog forward to their stored times.
    pub(super) fn apply_stored_times(&mut self, now: Now) {
        for logged in self.messages.values_mut() {
            let Some(unix_ms) = logged.expires_unix_ms.take() else { continue };
            let at = now.at.checked_add(Duration::from_millis(unix_ms.saturating_sub(now.unix_ms)));
            let message = Arc::make_mut(&mut logged.message);
            message.expires_at = message.expires_at.into_iter().chain(at).min();
        }
    }

    pub(super) fn pin(&mut self, position: Position) {
        *self.pins.entry(position).or_default() += 1;
    }

    pub(super) fn unpin(&mut self, position: Position) {
        let Entry::Occupied(mut pins) = self.pins.entry(position) else { return };
        *pins.get_mut() -= 1;
        if *pins.get() == 0 {
            pins.remove();
            self.candidates.extend(self.messages.get(&position).map(|logged| logged.chunk));
        }
    }

    /// Returns how to trim a chunk, unless more than half of its size is still needed.
    pub(super) fn trim(&self, now: Now, number: u64) -> Option<Trim> {
        let chunk = self.chunks.get(&number)?;
        let all = chunk.positions.iter().filter_map(|position| Some((*position, self.get(*position)?)));
        let (needed, unneeded): (Vec<_>, Vec<_>) =
            all.partition(|(position, _)| self.pins.contains_key(position));
        let Some((first, _)) = needed.first() else { return Some(Trim::Delete) };
        let bytes = |messages: &[(Position, &Logged)]| -> usize {
            messages.iter().map(|(_, logged)| logged.message.bytes()).sum()
        };
        if bytes(&needed) > bytes(&unneeded) {
            return None;
        }
        let store = |(position, logged): &(Position, &Logged)| {
            let stored = StoredMessage::new(now, position.serial, logged.from.as_deref(), &logged.message);
            StoredMessage { expires_unix_ms: logged.expires_unix_ms.or(stored.expires_unix_ms), ..stored }
        };
        let compacted =
            StoredChunk { origin: Some(first.revision), messages: needed.iter().map(store).collect() };
        Some(Trim::Compact(chunk.revision, encode(&compacted)))
    }
}
