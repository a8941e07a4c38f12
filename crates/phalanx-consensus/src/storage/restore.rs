//! Reads the map for a snapshot file, and replaces it with the entries of one.
//!
//! The chunks of a restore are staged beside the map, and the last one replaces the map all at once. Only one
//! restore is staged at a time.

use std::ops::Bound;

use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};
use serde::{Deserialize, Serialize};

use super::map::{self, CLAIMS, Digest, Header, KEY, Map, RESTORED, root_of, row_key, text};
use super::{Result, STATE, decode};
use crate::command::{Outcome, Restore, RestoreRules, Stamp, Version};
use crate::transaction::weight;

/// The time without a chunk after which the next write discards the staged entries.
const STAGING_LIFETIME_MS: u64 = 10 * 60 * 1_000;

/// The restore whose entries are staged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Staging {
    id: u64,
    /// The number of the next chunk.
    next: u64,
    /// The time of the last chunk.
    unix_ms: u64,
}

/// The entries of the map at one revision, without claims.
pub(crate) struct Entries {
    pub(crate) revision: u64,
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// The least row key that has not been visited.
    start: Vec<u8>,
    /// The header against which the entries are verified after the last one.
    expected: Option<Header>,
    digest: Digest,
}

impl Entries {
    pub(crate) fn open(reader: &ReadTransaction) -> Result<Self> {
        let rows = reader.open_table(STATE)?;
        let header = map::header(&rows)?;
        Ok(Self {
            revision: header.revision,
            rows,
            start: vec![KEY],
            expected: Some(header),
            digest: Digest::default(),
        })
    }

    /// Like [`open`](Self::open), for the last copy of a replica, which is worth keeping even if it is damaged.
    pub(crate) fn open_unverified(reader: &ReadTransaction) -> Result<Self> {
        Ok(Self { expected: None, ..Self::open(reader)? })
    }

    /// Passes the next entries to `visit` until it returns false. Returns whether it has. Blocks.
    pub(crate) fn visit(&mut self, mut visit: impl FnMut(&str, &[u8]) -> bool) -> Result<bool> {
        let mut next = None;
        map::scan_from(&self.rows, &[KEY], Bound::Included(&self.start), |row_key, row| {
            self.digest.add(row_key, row);
            let (key, (_, value)) = (text(&row_key[1..])?, decode::<(Version, &[u8])>(row)?);
            if !key.starts_with(CLAIMS) && !key.starts_with(map::MQTT) && !visit(key, value) {
                next = Some([row_key, &[0]].concat());
            }
            Ok(next.is_none())
        })?;

        if let (None, Some(header)) = (&next, &self.expected) {
            self.digest.verify(header)?;
        }
        Ok(next.map(|next| self.start = next).is_some())
    }
}

fn has_prefix(key: &str, prefixes: &[String]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

impl RestoreRules {
    /// Returns whether a current key stays if the snapshot lacks it.
    fn spares(&self, key: &str) -> bool {
        has_prefix(key, &self.kept) || has_prefix(key, &self.live) || key.starts_with(map::MQTT)
    }

    /// Returns the key whose existence in the map keeps `key` from being restored.
    fn blocker<'a>(&self, key: &'a str) -> Option<&'a str> {
        if has_prefix(key, &self.kept) {
            return Some(key);
        }
        Some(root_of(key)).filter(|root| *root != key && has_prefix(key, &self.live))
    }
}

impl Map<'_> {
    pub(super) fn restore(&mut self, chunk: &Restore, stamp: Stamp) -> Result<Outcome> {
        let Restore { id, number, entries, finish } = chunk;
        if *number == 0 {
            self.discard_staging()?;
        } else if self.header.staging.is_none_or(|staging| (staging.id, staging.next) != (*id, *number)) {
            return Ok(Outcome::ConditionFailed { key: String::new() });
        }
        self.header.staging = Some(Staging { id: *id, next: number + 1, unix_ms: stamp.unix_ms });
        for (key, value) in entries.iter().filter(|(key, _)| !key.starts_with(CLAIMS)) {
            self.rows.insert(row_key(RESTORED, key).as_slice(), value.as_ref())?;
        }
        let Some((revision, rules)) = finish else {
            return Ok(Outcome::Committed { revision: self.header.revision });
        };
        let outcome = if self.plan(rules)? > stamp.quota.max(self.header.bytes) {
            Outcome::QuotaExceeded { quota: stamp.quota }
        } else {
            self.replace(*revision, rules, stamp.unix_ms)?;
            Outcome::Committed { revision: self.header.revision }
        };
        self.discard_staging()?;
        Ok(outcome)
    }

    /// Discards the entries of a restore that has been abandoned.
    pub(super) fn expire_staging(&mut self, unix_ms: u64) -> Result<()> {
        match self.header.staging {
            Some(staging) if unix_ms.abs_diff(staging.unix_ms) > STAGING_LIFETIME_MS => {
                self.discard_staging()
            }
            _ => Ok(()),
        }
    }

    fn discard_staging(&mut self) -> Result<()> {
        self.header.staging = None;
        Ok(self.rows.retain_in(&[RESTORED][..]..&[RESTORED + 1][..], |_, _| false)?)
    }

    /// Drops the staged entries that the rules exclude, and returns the size of the map after the restore.
    fn plan(&mut self, rules: &RestoreRules) -> Result<u64> {
        let mut bytes = 0;
        self.each_row(RESTORED, |map, key, value| {
            match rules.blocker(key) {
                Some(blocker) if map.has_row(KEY, blocker)? => {
                    map.rows.remove(row_key(RESTORED, key).as_slice())?;
                }
                _ => bytes += weight(key, value) as u64,
            }
            Ok(())
        })?;
        self.each_row(KEY, |map, key, row| {
            if rules.spares(key) && !map.has_row(RESTORED, key)? {
                bytes += map::stored_weight(key, row)?;
            }
            Ok(())
        })?;
        Ok(bytes)
    }

    fn replace(&mut self, revision: u64, rules: &RestoreRules, unix_ms: u64) -> Result<()> {
        self.raise_revision(revision, unix_ms);
        self.header.history.decide(unix_ms);
        // This includes all claims, because they are never staged.
        self.each_row(KEY, |map, key, _| {
            if rules.spares(key) || map.has_row(RESTORED, key)? { Ok(()) } else { map.delete(key, unix_ms) }
        })?;
        self.each_row(RESTORED, |map, key, value| map.put(key, map.next_version(key, unix_ms)?, value))?;

        // Damaged values leave a wrong hash behind, even after they are replaced.
        self.rehash()
    }

    fn has_row(&self, kind: u8, key: &str) -> Result<bool> {
        Ok(self.rows.get(row_key(kind, key).as_slice())?.is_some())
    }

    /// Passes the rows of a kind to `visit`, which may change the map. Holds one row in memory at a time.
    fn each_row(
        &mut self,
        kind: u8,
        mut visit: impl FnMut(&mut Self, &str, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut start = vec![kind];
        loop {
            let mut next = None;
            map::scan_from(&self.rows, &[kind], Bound::Included(&start), |key, row| {
                next = Some((key.to_vec(), row.to_vec()));
                Ok(false)
            })?;
            let Some((key, row)) = next else { return Ok(()) };
            visit(self, text(&key[1..])?, &row)?;
            start = key;
            start.push(0);
        }
    }
}
