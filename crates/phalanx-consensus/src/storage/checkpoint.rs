//! Keeps the database and its [WAL](super::wal) consistent.
//!
//! Every synced transaction is a *checkpoint*: it includes the records of the WAL, and stores a new generation, which
//! makes them obsolete. A database without a generation needs no WAL. That is the case in format 1, in memory, and
//! after a graceful stop.
//!
//! Writes get their disk space only at the next checkpoint, when the disk may be full. A checkpoint therefore also comes
//! as soon as its estimated size exceeds a limit, which the node derives from its disk reserve.

use redb::{Durability, ReadTransaction, ReadableDatabase, ReadableTable};

use super::backend::{CACHE_BYTES, Disk, EPOCHS_FORMAT, OpenDatabase};
use super::log::{self, LogWrite};
use super::map::{self, Changes, Header};
use super::wal::{self, Recovered, Wal};
use super::{LOCAL, LOG, Result, STATE, Writer, decode, identity, lock};
use crate::command::{LogEntry, encode};
use crate::network::CHUNK_BYTES;
use crate::rules::history::Boundary;

const GENERATION: &str = "wal";

/// The mark of a node that has lost log writes, and has not reported that yet.
const LOSS: &str = "loss";

/// The WAL, and its writes that the database lacks.
#[derive(Default)]
pub(super) struct Backlog {
    wal: Option<Wal>,
    writes: Vec<LogWrite>,
    unflushed: Unflushed,
}

/// The sizes of the writes since the last checkpoint.
#[derive(Clone, Copy, Default)]
pub(super) struct Unflushed {
    log_bytes: usize,
    /// The estimated size of the replica's changed pages.
    page_bytes: usize,
}

impl Unflushed {
    /// Counts applied entries. redb copies the page of each changed key, and writes out what its cache cannot hold.
    pub(super) fn add(&mut self, entries: &[LogEntry], changes: &Changes) {
        let pages = match changes {
            Changes::Keys(keys) => keys.len() * wal::PAGE_BYTES,
            Changes::Everything => CACHE_BYTES,
        };
        let values = 2 * entries.iter().map(LogEntry::weight).sum::<usize>();
        self.page_bytes = (self.page_bytes + pages + values).min(CACHE_BYTES / 2);
    }

    /// Estimates the disk space of the next checkpoint. redb rounds the size of a value up to a power of two.
    pub(super) fn space(self) -> u64 {
        (2 * self.log_bytes + self.page_bytes) as u64
    }
}

impl OpenDatabase {
    /// Syncs log writes to the WAL, with the index that the replica has applied. Returns false if they need a
    /// checkpoint instead, as they do if the next one would exceed `limit` bytes.
    pub(super) fn append(&self, applied: Option<u64>, writes: &[LogWrite], limit: u64) -> Result<bool> {
        let backlog = &mut *lock(&self.backlog);
        let is_appended = match &mut backlog.wal {
            Some(wal) if !writes.iter().any(LogWrite::needs_checkpoint) => {
                let record = encode(&(applied, writes));
                backlog.unflushed.log_bytes += record.len();
                backlog.unflushed.space() <= limit && wal.append(&record)?
            }
            _ => false,
        };
        if is_appended {
            backlog.writes.extend_from_slice(writes);
        }
        Ok(is_appended)
    }

    /// Runs a write transaction. Returns its value, and the new header and the changes if it has changed the replica.
    /// After an error, the database must be opened again.
    pub(super) fn transact<T>(
        &self,
        disk: &dyn Disk,
        work: impl FnOnce(&mut Writer) -> Result<T>,
    ) -> Result<(T, Option<(Header, Changes)>)> {
        let mut backlog = lock(&self.backlog);
        let mut writer = Writer {
            transaction: self.database.begin_write()?,
            backlog: std::mem::take(&mut backlog.writes),
            unflushed: std::mem::take(&mut backlog.unflushed),
            is_synced: true,
            uses_wal: disk.is_durable(),
            header: None,
            changes: Changes::Keys(Vec::new()),
        };
        let value = work(&mut writer)?;
        if writer.is_synced {
            let old = backlog.wal.take();
            if let Some(generation) = writer.checkpoint(old.as_ref().map(|wal| wal.generation))? {
                let wal = old.map_or_else(|| Wal::erase(self.open_wal(disk)?), Ok)?;
                backlog.wal.insert(wal).rewind(generation);
            }
            // Otherwise redb takes a damaged last commit for a torn one, and silently returns to the one before.
            writer.transaction.set_two_phase_commit(disk.is_durable());
        } else {
            backlog.unflushed = writer.unflushed;
            writer.transaction.set_durability(Durability::None)?;
        }
        writer.transaction.commit()?;
        backlog.writes = writer.backlog;
        Ok((value, writer.header.map(|header| (header, writer.changes))))
    }

    /// Restores the log and the replica to the moment of the WAL's last record. Unless the WAL is damaged, this makes
    /// no checkpoint, so that a replica on a full disk stays readable.
    pub(super) fn replay(&self, disk: &dyn Disk) -> Result<()> {
        let generation = log::local(&self.database.begin_read()?.open_table(LOCAL)?, GENERATION)?;
        let Some(generation) = generation else { return Ok(()) };
        let (wal, Recovered { records, has_loss }) = Wal::recover(self.open_wal(disk)?, generation)?;
        let (mut applied, mut writes) = (None, Vec::new());
        for record in records {
            let (index, more): (Option<u64>, Vec<LogWrite>) = decode(&record)?;
            applied = index;
            writes.extend(more);
        }
        *lock(&self.backlog) = Backlog { wal: Some(wal), writes, ..Backlog::default() };
        self.transact(disk, Writer::expose_log)?;
        while let (Some(end), Some(done)) = (applied, self.header()?.applied)
            && done.index < end
        {
            let entries = log::entries(&self.database.begin_read()?, done.index + 1..end + 1, CHUNK_BYTES)?;
            if entries.first().is_none_or(|entry| entry.position.index != done.index + 1) {
                break;
            }
            self.transact(disk, |writer| writer.apply(&entries).map(|_| writer.is_synced = false))?;
        }
        if has_loss { self.record_loss(disk) } else { Ok(()) }
    }

    /// Marks the loss. A member that has forgotten an entry or a vote breaks Raft's guarantees, so the node also
    /// detaches, unless the group has no other member.
    fn record_loss(&self, disk: &dyn Disk) -> Result<()> {
        let (header, reader) = (self.header()?, self.database.begin_read()?);
        let unapplied = log::boundaries(&reader, header.applied.map_or(0, |applied| applied.index + 1))?;
        let is_alone = header.members.1.names.len() == 1
            && !unapplied.iter().any(|(_, boundary)| matches!(boundary, Boundary::Voters(_)));
        let member = identity::read(&reader)?.filter(|_| !is_alone);
        let recorded = self.transact(disk, |writer| {
            member.map_or(Ok(()), |identity| writer.detach(identity.node))?;
            writer.close_wal()?;
            writer.set_loss(true)
        });
        recorded.map(drop)
    }

    pub(super) fn header(&self) -> Result<Header> {
        map::header(&self.database.begin_read()?.open_table(STATE)?)
    }
}

/// Returns whether the node has lost log writes, and has not reported that yet.
pub(crate) fn has_loss(reader: &ReadTransaction) -> Result<bool> {
    Ok(log::local(&reader.open_table(LOCAL)?, LOSS)?.unwrap_or(false))
}

impl Writer {
    pub(crate) fn set_loss(&mut self, is_unreported: bool) -> Result<()> {
        self.set_local(LOSS, &is_unreported)
    }

    /// Makes the database complete without its WAL. The next checkpoint erases the WAL, and uses it again.
    pub(crate) fn close_wal(&mut self) -> Result<()> {
        self.uses_wal = false;
        Ok(self.transaction.open_table(LOCAL)?.remove(GENERATION).map(drop)?)
    }

    /// Lets read transactions see the whole log, without a sync.
    pub(super) fn expose_log(&mut self) -> Result<()> {
        self.is_synced = false;
        self.store_backlog()
    }

    /// Stores the backlog. Stores and returns the WAL's next generation, if the database uses a WAL.
    fn checkpoint(&mut self, previous: Option<u64>) -> Result<Option<u64>> {
        self.store_backlog()?;
        let format = log::local(&self.transaction.open_table(LOCAL)?, "format")?;
        if !self.uses_wal || format != Some(EPOCHS_FORMAT) {
            return self.close_wal().map(|()| None);
        }
        // A counter could match the WAL of another database, or of another copy of this one.
        let last = self.transaction.open_table(LOG)?.last()?.map(|(_, entry)| wal::hash(entry.value()));
        let generation = wal::hash(&encode(&(previous, self.identity()?, last)));
        self.set_local(GENERATION, &generation)?;
        Ok(Some(generation))
    }
}
