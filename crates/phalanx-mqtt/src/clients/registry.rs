//! The registry of a node's clients, indexed by subscriber ID, client ID and connection.

#![expect(clippy::disallowed_types, reason = "nothing iterates over the connections")]

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use phalanx_base::sorted::SortedMap;
use phalanx_topics::SubscriberId;

use super::ConnectionId;
use super::client::Client;

/// A reusable slot for one client. The slot's generation is part of the client's subscriber ID, so a late
/// message cannot reach a different client that has since taken the slot.
#[derive(Debug, Default)]
struct Slot {
    generation: u32,
    client: Option<Box<Client>>,
}

#[derive(Debug, Default)]
pub(super) struct Registry {
    slots: Vec<Slot>,
    free: Vec<u32>,
    by_id: SortedMap<Arc<str>, SubscriberId>,
    by_connection: HashMap<ConnectionId, SubscriberId, BuildHasherDefault<NumberHasher>>,
}

/// A fast hasher for connection IDs. The listener assigns them sequentially, so clients cannot provoke
/// collisions.
#[derive(Debug, Default)]
struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // Multiplying by the golden ratio spreads the low bits into the high bits.
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}

/// Extracts the slot index from a subscriber ID. The lowest bit carries no information, because MQTT clients
/// always have even IDs.
fn index_of(subscriber: SubscriberId) -> usize {
    (subscriber.0 >> 1) as u32 as usize
}

impl Registry {
    /// Returns the number of sessions, whether connected or offline.
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the number of connected clients.
    pub(super) fn connected(&self) -> usize {
        self.by_connection.len()
    }

    pub(super) fn insert(&mut self, make: impl FnOnce(SubscriberId) -> Client) -> SubscriberId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        slot.generation = (slot.generation + 1) & (u32::MAX >> 1);
        let subscriber = SubscriberId((u64::from(slot.generation) << 32 | u64::from(index)) << 1);
        let client = make(subscriber);
        self.by_id.insert(client.id.clone(), subscriber);
        slot.client = Some(Box::new(client));
        subscriber
    }

    pub(super) fn get(&self, subscriber: SubscriberId) -> Option<&Client> {
        self.slots
            .get(index_of(subscriber))?
            .client
            .as_deref()
            .filter(|client| client.subscriber == subscriber)
    }

    pub(super) fn get_mut(&mut self, subscriber: SubscriberId) -> Option<&mut Client> {
        self.slots
            .get_mut(index_of(subscriber))?
            .client
            .as_deref_mut()
            .filter(|client| client.subscriber == subscriber)
    }

    pub(super) fn remove(&mut self, subscriber: SubscriberId) -> Option<Box<Client>> {
        let client = self
            .slots
            .get_mut(index_of(subscriber))?
            .client
            .take_if(|client| client.subscriber == subscriber)?;
        self.free.push(index_of(subscriber) as u32);
        self.by_id.remove(&client.id);
        Some(client)
    }

    pub(super) fn find(&self, id: &str) -> Option<SubscriberId> {
        self.by_id.get(id).copied()
    }

    pub(super) fn find_mut(&mut self, id: &str) -> Option<&mut Client> {
        self.get_mut(self.find(id)?)
    }

    pub(super) fn after(&self, id: Option<&str>) -> impl Iterator<Item = &Client> {
        use std::ops::Bound::{Excluded, Unbounded};
        let begin = id.map_or(Unbounded, Excluded);
        self.by_id.range::<str, _>((begin, Unbounded)).filter_map(|(_, subscriber)| self.get(*subscriber))
    }

    pub(super) fn find_by_connection(&self, connection: ConnectionId) -> Option<SubscriberId> {
        self.by_connection.get(&connection).copied()
    }

    pub(super) fn add_connection(&mut self, connection: ConnectionId, subscriber: SubscriberId) {
        self.by_connection.insert(connection, subscriber);
    }

    pub(super) fn remove_connection(&mut self, connection: ConnectionId) {
        self.by_connection.remove(&connection);
    }
}
