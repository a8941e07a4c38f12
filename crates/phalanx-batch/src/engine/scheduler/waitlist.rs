//! Offers workers only the oldest few of a user's equal single commands.
//!
//! Each offered batch costs every worker some work at each decision. Workers would start equal commands by age anyway, so
//! the younger ones are *parked*: they have no workers until older ones have started.

use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_jobs::items::BatchId;

use crate::engine::protocol::encode;
use crate::model::Spec;
use crate::model::entry::Header;

/// The number of waiting batches of one line that workers see.
const OFFERED_MAX: usize = 16;

/// The hash of everything that decides where and when a command can start.
type Key = [u8; 32];

/// A batch, after the time of its creation.
type Place = (u64, BatchId);

#[derive(Default)]
struct Line {
    offered: SortedSet<Place>,
    parked: SortedSet<Place>,
}

#[derive(Default)]
pub(super) struct Waitlist {
    lines: SortedMap<Key, Line>,
    members: SortedMap<BatchId, (Key, Place)>,
}

impl Waitlist {
    /// Adds a batch if it is a single command. One that workers may already know must not be parked.
    pub(super) fn join(&mut self, id: BatchId, header: &Header, may_park: bool) {
        if header.items != 1 || header.is_open || header.spec.step.is_some() {
            return;
        }

        let key = key(header);
        let place = (header.created_ms, id);
        self.members.insert(id, (key, place));

        // A new scheduler claims batches in any order.
        let line = self.lines.entry(key).or_default();
        if may_park && line.offered.range(..place).nth(OFFERED_MAX - 1).is_some() {
            line.parked.insert(place);
        } else {
            line.offered.insert(place);
        }
    }

    /// Removes a batch, and returns the parked one that takes its place.
    pub(super) fn leave(&mut self, id: BatchId) -> Option<BatchId> {
        let (key, place) = self.members.remove(&id)?;
        let line = self.lines.get_mut(&key)?;
        line.parked.remove(&place);

        let next = if line.offered.remove(&place) { line.parked.pop_first() } else { None };
        line.offered.extend(next);
        if line.offered.is_empty() {
            self.lines.remove(&key);
        }
        next.map(|(_, id)| id)
    }

    /// Returns the first batch of the line in which a batch is parked.
    pub(super) fn parked_behind(&self, id: BatchId) -> Option<BatchId> {
        let (key, place) = self.members.get(&id)?;
        let line = self.lines.get(key).filter(|line| line.parked.contains(place))?;
        line.offered.first().map(|(_, first)| *first)
    }
}

fn key(Header { spec, owner, .. }: &Header) -> Key {
    let mut spec = Spec { name: String::new(), ..spec.clone() };
    if let Some(mut command) = spec.command() {
        // A worker's policy does not depend on the arguments.
        command.words.truncate(1);
        spec.template = encode(&command);
    }
    blake3::hash(&encode(&(owner, spec))).into()
}
