//! The entries of the result cache on one control node, which are a table in their holder's database.

use bytes::Bytes;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES};
use redb::{ReadableTable, ReadableTableMetadata, TableDefinition};
use serde::{Deserialize, Serialize};

use super::disk::Disk;
use super::holder::{Holder, Record};
use crate::reuse::ResultKey;

const ENTRIES: TableDefinition<'_, &ResultKey, &[u8]> = TableDefinition::new("results");

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum CacheRequest {
    /// Returns the `Entries` of the first keys, each from the first of these holders that has it.
    Read(Vec<BatchId>, Vec<ResultKey>),
    /// Adds entries to a holder that belongs to this Raft group. Returns `Done`.
    Write(BatchId, Option<u64>, Vec<(ResultKey, Bytes)>),
    /// Returns the `Size`.
    Measure(BatchId),
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum CacheReply {
    Done,
    /// Each entry follows the position of its holder in the request.
    Entries(Vec<Option<(usize, Bytes)>>),
    Size {
        entries: u64,
        bytes: u64,
    },
}

impl Disk {
    pub(super) fn serve_cache(&mut self, request: CacheRequest) -> Result<CacheReply, String> {
        match request {
            CacheRequest::Read(holders, keys) => {
                let (mut entries, mut bytes) = (Vec::new(), 0);
                while let Some(key) = keys.get(entries.len()).filter(|_| bytes < CHUNK_BYTES) {
                    let read = |(at, id): (_, &_)| {
                        Some((at, self.unless_ruined(*id, |it| it.cache_entry(key)).ok()??))
                    };
                    let entry = holders.iter().enumerate().find_map(read);
                    bytes += entry.as_ref().map_or(0, |(_, entry)| entry.len());
                    entries.push(entry);
                }
                Ok(CacheReply::Entries(entries))
            }
            CacheRequest::Write(holder, group, entries) => {
                // Empty entries only hide earlier ones, and may use the reserve.
                let bytes = entries.iter().map(|(_, entry)| entry.len() as u64).sum();
                if bytes > 0 {
                    self.check_space(bytes)?;
                }

                self.changed(holder, []);
                self.with(holder, &Record { group, ..Record::default() }, |it| {
                    it.add_cache_entries(&entries)
                })?;
                Ok(CacheReply::Done)
            }
            CacheRequest::Measure(holder) => {
                let measure =
                    |it: &Holder| it.view(ENTRIES, |table| Ok((table.len()?, table.stats()?.stored_bytes())));
                self.unless_ruined(holder, measure)
                    .map(|(entries, bytes)| CacheReply::Size { entries, bytes })
            }
        }
    }
}

impl Holder {
    fn cache_entry(&self, key: &ResultKey) -> Result<Option<Bytes>, redb::Error> {
        self.view(ENTRIES, |table| Ok(table.get(key)?.map(|it| Bytes::copy_from_slice(it.value()))))
    }

    fn add_cache_entries(&self, entries: &[(ResultKey, Bytes)]) -> Result<(), redb::Error> {
        self.commit(true, |write| {
            let mut table = write.open_table(ENTRIES)?;
            Ok(entries.iter().try_for_each(|(key, entry)| table.insert(key, &entry[..]).map(drop))?)
        })
    }
}
