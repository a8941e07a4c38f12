//! The Raft log and the vote on disk.

use std::ops::Range;

use redb::{ReadTransaction, ReadableTable, Table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::backend::EPOCHS_FORMAT;
use super::{LOCAL, LOG, Result, Writer, decode};
use crate::command::{Ballot, LogEntry, Payload, encode};
use crate::rules::group::Position;
use crate::rules::history::Boundary;

pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";

/// The bounds of the log, and the vote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub(crate) vote: Option<Ballot>,
    /// The last entry that was removed from the start.
    pub(crate) purged: Option<Position>,
    /// The last entry, or `purged` if the log is empty.
    pub(crate) last: Option<Position>,
}

/// A change to the log or the vote. The WAL stores this type.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum LogWrite {
    Vote(Ballot),
    Append(Vec<LogEntry>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this one.
    Purge(Position),
}

impl LogWrite {
    /// Returns whether the write bypasses the WAL. A purge needs a synced replica, and a node with a damaged WAL must
    /// still know whether its group has other members.
    pub(super) fn needs_checkpoint(&self) -> bool {
        match self {
            Self::Vote(_) => false,
            Self::Append(entries) => entries.iter().any(|entry| matches!(entry.payload, Payload::Members(_))),
            Self::Truncate(_) | Self::Purge(_) => true,
        }
    }
}

pub(super) fn local<T: DeserializeOwned>(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<T>> {
    table.get(name)?.map(|value| decode(value.value())).transpose()
}

pub(super) fn state_of(
    log: &impl ReadableTable<u64, &'static [u8]>,
    values: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<LogState> {
    let purged = local(values, PURGED)?;
    let last = log.last()?.map(|(_, entry)| decode::<Position>(entry.value())).transpose()?;
    Ok(LogState { vote: local(values, VOTE)?, purged, last: last.or(purged) })
}

pub(crate) fn state(reader: &ReadTransaction) -> Result<LogState> {
    state_of(&reader.open_table(LOG)?, &reader.open_table(LOCAL)?)
}

/// Returns the entries in a range of indexes. Stops once they weigh at least `bytes_max`.
pub(crate) fn entries(
    reader: &ReadTransaction,
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<LogEntry>> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for row in reader.open_table(LOG)?.range(range)? {
        let entry: LogEntry = decode(row?.1.value())?;
        bytes += entry.weight();
        entries.push(entry);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(entries)
}

/// Returns the entries from the index `start` on that may start an epoch.
pub(crate) fn boundaries(reader: &ReadTransaction, start: u64) -> Result<Vec<(Position, Boundary)>> {
    let mut found = Vec::new();
    for row in reader.open_table(LOG)?.range(start..)? {
        let entry: LogEntry = decode(row?.1.value())?;
        found.extend(entry.boundary().map(|boundary| (entry.position, boundary)));
    }
    Ok(found)
}

impl Writer {
    /// Keeps version 0.1.13 from opening the file.
    pub(super) fn raise_format(&self) -> Result<()> {
        self.set_local("format", &EPOCHS_FORMAT)
    }

    pub(super) fn set_local(&self, name: &str, value: &impl Serialize) -> Result<()> {
        self.transaction.open_table(LOCAL)?.insert(name, encode(value).as_ref())?;
        Ok(())
    }

    /// Brings the log and the vote in the tables up to date.
    pub(super) fn store_backlog(&mut self) -> Result<()> {
        let (writes, mut log) = (std::mem::take(&mut self.backlog), self.transaction.open_table(LOG)?);
        writes.iter().try_for_each(|write| self.store(&mut log, write))
    }

    fn store(&self, log: &mut Table<'_, u64, &'static [u8]>, write: &LogWrite) -> Result<()> {
        match write {
            LogWrite::Vote(vote) => self.set_local(VOTE, vote)?,
            LogWrite::Append(entries) => {
                for entry in entries {
                    log.insert(entry.position.index, encode(entry).as_ref())?;
                    if let Some(Boundary::Nonce { .. }) = entry.boundary() {
                        self.raise_format()?;
                    }
                }
            }
            LogWrite::Truncate(index) => log.retain_in(*index.., |_, _| false)?,
            LogWrite::Purge(position) => {
                log.retain_in(..=position.index, |_, _| false)?;
                self.set_local(PURGED, position)?;
            }
        }
        Ok(())
    }
}
