//! Copies a replica to another node. A snapshot is a read transaction, so taking one costs nothing.

use std::ops::Bound;

use bytes::Bytes;
use redb::{ReadOnlyTable, ReadTransaction};

use super::map::{self, Changes, Digest, Header};
use super::{INCOMING, Result, STATE, Writer};
use crate::network::CHUNK_BYTES;

/// The rows of a replica at one log position.
pub(crate) struct Snapshot {
    pub(crate) header: Header,
    rows: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// The key of the last row that was returned.
    cursor: Bytes,
    digest: Digest,
}

impl Snapshot {
    pub(crate) fn take(reader: &ReadTransaction) -> Result<Self> {
        let rows = reader.open_table(STATE)?;
        Ok(Self { header: map::header(&rows)?, rows, cursor: Bytes::new(), digest: Digest::default() })
    }

    /// Returns the next rows, and whether they are the last. Blocks.
    pub(crate) fn next_chunk(&mut self) -> Result<(Vec<(Bytes, Bytes)>, bool)> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        map::scan_from(&self.rows, &[], Bound::Excluded(&self.cursor), |key, value| {
            self.digest.add(key, value);
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            bytes += key.len() + value.len() + 8;
            Ok(bytes < CHUNK_BYTES)
        })?;
        if let Some((key, _)) = rows.last() {
            self.cursor = key.clone();
        }

        let is_last = bytes < CHUNK_BYTES;
        if is_last {
            self.digest.verify(&self.header)?;
        }
        Ok((rows, is_last))
    }
}

impl Writer {
    /// Stores rows of an incoming snapshot. Returns its header, which is empty until that row has arrived.
    pub(crate) fn receive(&mut self, is_first: bool, rows: &[(Bytes, Bytes)]) -> Result<Header> {
        if is_first {
            self.transaction.delete_table(INCOMING)?;
        }
        let mut incoming = self.transaction.open_table(INCOMING)?;
        for (key, value) in rows {
            incoming.insert(key.as_ref(), value.as_ref())?;
        }
        map::header(&incoming)
    }

    /// Replaces the replica with the snapshot that has been received.
    pub(crate) fn install(&mut self) -> Result<()> {
        self.transaction.delete_table(STATE)?;
        self.transaction.rename_table(INCOMING, STATE)?;
        self.header = Some(map::header(&self.transaction.open_table(STATE)?)?);
        if self.header.as_ref().is_some_and(|header| header.history.has_epochs()) {
            self.raise_format()?;
        }
        self.changes = Changes::Everything;
        Ok(())
    }
}
