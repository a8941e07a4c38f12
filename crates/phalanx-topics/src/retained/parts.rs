//! Storage of values that exceed the size limit of a metadata record.
//!
//! Such a value is split into *parts*, each under a key of its own, and the topic's key holds a *manifest*
//! that names them. Every release replicates and persists both. A release that cannot read a manifest serves
//! no message for the topic, and so never serves the previous one.
//!
//! A write never reuses the keys of existing parts, and its manifest follows its parts in the log. A write
//! that is only partly replicated therefore leaves the previous value intact.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_metadata::{Key, Metadata, VALUE_BYTES_MAX, WriteError};
use serde::{Deserialize, Serialize};

use crate::now::Now;

/// The first byte of a manifest. Plain values start with 1.
const MANIFEST: u8 = 2;
/// The first byte of a part.
const PART: u8 = 3;
const PART_BYTES_MAX: usize = VALUE_BYTES_MAX - 1;

/// The interval between searches for unused parts. A part is removed once two searches in a row have found it
/// unused, which gives the manifest that replaced it time to reach the other nodes first.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// The stored reference to the parts of a value. A released format must never change.
#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    /// The key of a part is `TOPIC_KEY/SLOT/INDEX`.
    slot: String,
    count: u8,
    /// The BLAKE3 hash of the value. A slot is reused, so a replica may still hold older parts in it.
    hash: [u8; 32],
}

impl Manifest {
    fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value.strip_prefix(&[MANIFEST])?).ok()
    }
}

fn part_key(key: &Key, slot: &str, index: u8) -> Option<Key> {
    Key::new(key.table().clone(), &format!("{}/{slot}/{index}", key.name())).ok()
}

/// Splits the key of a part into the topic's key and the slot. Returns `None` for the key of a topic.
pub(super) fn owner(part: &Key) -> Option<(Key, &str)> {
    let (name, rest) = part.name().split_once('/')?;
    Some((Key::new(part.table().clone(), name).ok()?, rest.rsplit_once('/')?.0))
}

/// Stores `value` under `key`, in parts if necessary.
pub(super) fn write(metadata: &mut Metadata, now: Now, key: &Key, value: Bytes) -> Result<(), WriteError> {
    if value.len() <= VALUE_BYTES_MAX {
        return metadata.set(now.at, now.unix_ms, key, value).map(drop);
    }
    let too_large = || WriteError::ValueTooLarge { bytes: value.len() };
    let count = u8::try_from(value.len().div_ceil(PART_BYTES_MAX)).map_err(|_| too_large())?;
    // Reusing the first free slot bounds the number of tombstones. No other process writes to these slots.
    let me = metadata.boot();
    let is_used =
        |slot: &str, index| part_key(key, slot, index).is_some_and(|it| metadata.value(&it).is_some());
    let mut slots = (0..=u16::MAX).map(|number| format!("{}.{}.{number}", me.node, me.generation));
    let slot = slots.find(|slot| !(0..count).any(|index| is_used(slot, index))).ok_or(WriteError::Full)?;
    for (index, bytes) in (0..count).zip(value.chunks(PART_BYTES_MAX)) {
        let part = part_key(key, &slot, index).ok_or_else(too_large)?;
        metadata.set(now.at, now.unix_ms, &part, [&[PART], bytes].concat().into())?;
    }
    let manifest = Manifest { slot, count, hash: blake3::hash(&value).into() };
    let manifest =
        postcard::serialize_with_flavor(&manifest, vec![MANIFEST]).expect("a manifest always serializes");
    metadata.set(now.at, now.unix_ms, key, manifest.into()).map(drop)
}

/// Returns the value that the record `stored` under `key` stands for, or `None` if a part is missing.
pub(super) fn read(metadata: &Metadata, key: &Key, stored: &Bytes) -> Option<Bytes> {
    let Some(Manifest { slot, count, hash }) = Manifest::decode(stored) else { return Some(stored.clone()) };
    let part = |index| metadata.value(&part_key(key, &slot, index)?)?.value.strip_prefix(&[PART]);
    let value = (0..count).map(part).collect::<Option<Vec<&[u8]>>>()?.concat();
    (blake3::hash(&value) == hash).then(|| value.into())
}

/// The garbage collector for parts that no manifest names any more.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// The keys of all stored parts.
    pub(super) parts: BTreeSet<Key>,
    /// The parts that the last search found unused.
    unused: BTreeSet<Key>,
    sweep_at: Option<Instant>,
}

impl Sweeper {
    /// Removes the unused parts in this node's log, if a search is due.
    pub(super) fn sweep(&mut self, metadata: &mut Metadata, now: Now) {
        // Before the initial sync, a manifest may be missing only because it has not arrived yet.
        if self.sweep_at.is_some_and(|at| at > now.at) || !metadata.has_asked() {
            return;
        }
        self.sweep_at = Some(now.at + SWEEP_INTERVAL);
        let is_unused = |part: &&Key| {
            let is_own = metadata.value(part).is_some_and(|entry| entry.origin == metadata.boot());
            let Some((key, slot)) = owner(part).filter(|_| is_own) else { return false };
            let manifest = metadata.value(&key).and_then(|entry| Manifest::decode(entry.value));
            manifest.is_none_or(|manifest| manifest.slot != slot)
        };
        let unused: BTreeSet<Key> = self.parts.iter().filter(is_unused).cloned().collect();
        for part in unused.intersection(&self.unused) {
            // The next search retries a removal that fails.
            let _ = metadata.remove(now.at, now.unix_ms, part);
        }
        self.unused = &unused - &self.unused;
    }
}
