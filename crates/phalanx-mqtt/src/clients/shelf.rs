//! The registry of a node's clients, indexed by subscriber ID, client ID and connection.

#![expect(clippy::disallowed_types, reason = "nothing iterates over the connections")]

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use phalanx_topics::SubscriberId;

use super::ConnectionId;
use super::client::Client;

/// A slot for one client. Its generation is part of the subscriber ID, so that a late delivery cannot reach a
/// later occupant.
#[derive(Debug, Default)]
struct Place {
    uses: u32,
    client: Option<Box<Client>>,
}

#[derive(Debug, Default)]
pub(super) struct Shelf {
    places: Vec<Place>,
    free: Vec<u32>,
    by_id: BTreeMap<Arc<str>, SubscriberId>,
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

/// Returns the slot index in a subscriber ID. The lowest bit is skipped because clients have even IDs.
fn index_of(who: SubscriberId) -> usize {
    (who.0 >> 1) as u32 as usize
}

impl Shelf {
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
            self.places.push(Place::default());
            (self.places.len() - 1) as u32
        });
        let place = &mut self.places[index as usize];
        place.uses = (place.uses + 1) & (u32::MAX >> 1);
        let who = SubscriberId((u64::from(place.uses) << 32 | u64::from(index)) << 1);
        let client = make(who);
        self.by_id.insert(client.id.clone(), who);
        place.client = Some(Box::new(client));
        who
    }

    pub(super) fn get(&self, who: SubscriberId) -> Option<&Client> {
        self.places.get(index_of(who))?.client.as_deref().filter(|client| client.who == who)
    }

    pub(super) fn get_mut(&mut self, who: SubscriberId) -> Option<&mut Client> {
        self.places.get_mut(index_of(who))?.client.as_deref_mut().filter(|client| client.who == who)
    }

    pub(super) fn remove(&mut self, who: SubscriberId) -> Option<Box<Client>> {
        let client = self.places.get_mut(index_of(who))?.client.take_if(|client| client.who == who)?;
        self.free.push(index_of(who) as u32);
        self.by_id.remove(&client.id);
        Some(client)
    }

    pub(super) fn find(&self, id: &str) -> Option<SubscriberId> {
        self.by_id.get(id).copied()
    }

    pub(super) fn after(&self, id: Option<&str>) -> impl Iterator<Item = &Client> {
        use std::ops::Bound::{Excluded, Unbounded};
        let begin = id.map_or(Unbounded, Excluded);
        self.by_id.range::<str, _>((begin, Unbounded)).filter_map(|(_, who)| self.get(*who))
    }

    pub(super) fn of(&self, connection: ConnectionId) -> Option<SubscriberId> {
        self.by_connection.get(&connection).copied()
    }

    pub(super) fn join(&mut self, connection: ConnectionId, who: SubscriberId) {
        self.by_connection.insert(connection, who);
    }

    pub(super) fn part(&mut self, connection: ConnectionId) {
        self.by_connection.remove(&connection);
    }
}
