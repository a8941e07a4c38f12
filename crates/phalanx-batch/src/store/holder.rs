//! The stored form of one holder on one node: a database, and a [`Pack`] that the database indexes.
//!
//! In format 1, every chunk is a row of the database. A holder changes to format 2 with its first chunk in the pack, or
//! its first [link](super::links). The pack is synced before the commit that refers to it.
//!
//! A put syncs only the pack. The chunks since the database's last sync are the pack's *tail*, which is indexed again
//! after a crash. A holder has format 3 while it has a tail, because version 0.1.14 would overlook those chunks. Closing
//! the holder returns it to format 2.

use std::cell::{Cell, OnceCell};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{BatchId, ChunkHash};
use phalanx_node::internal::ServiceFiles;
use redb::{
    Database, Durability, Error, Key, ReadOnlyTable, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition, TableError, Value, WriteTransaction,
};
use serde::{Deserialize, Serialize};

use super::deferred::DeferredFile;
use super::pack::{Extent, Move, Pack, Scan};
use super::transfer::encode;

/// The format of a holder with a tail. Its row in [`RECORD`] holds the offset at which the tail begins.
const TAIL_FORMAT: u32 = 3;

/// The size of a tail at which the database is synced. It bounds the work after a crash.
const TAIL_BYTES_MAX: u64 = if cfg!(test) { 300_000 } else { 64 << 20 };

/// Holds the encoded [`Record`], under the holder's format. A database of a later format is left untouched.
const RECORD: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("record");
/// The chunks that the holder has, wherever their bytes are.
const HASHES: TableDefinition<'_, &ChunkHash, ()> = TableDefinition::new("hashes");
const CHUNKS: TableDefinition<'_, &ChunkHash, &[u8]> = TableDefinition::new("chunks");
const PACKED: TableDefinition<'_, &ChunkHash, Extent> = TableDefinition::new("packed");
/// The holder that has the bytes of each linked chunk, and their length.
const LINKS: TableDefinition<'_, &ChunkHash, (u64, u32)> = TableDefinition::new("links");
/// The holders that may link to each chunk of this one, and the chunk's length.
const BACKLINKS: TableDefinition<'_, (&ChunkHash, u64), u32> = TableDefinition::new("backlinks");
/// The chunks that have failed verification, and have not been replaced.
const CORRUPT: TableDefinition<'_, &ChunkHash, ()> = TableDefinition::new("corrupt");
/// The two sizes of the [`Usage`]. Version 0.1.13 does not write them.
const SIZE: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("size");

/// The metadata that a node needs to delete a batch's chunks after the batch has been removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The Raft group to which the batch belongs.
    pub(super) group: Option<u64>,
    /// Whether this node has seen the batch in that group. Its first chunks may precede its creation.
    pub(super) is_confirmed: bool,
    pub(super) data_set: Option<String>,
    /// When the batch was first found to be missing, in Unix milliseconds.
    pub(super) orphaned_ms: Option<u64>,
}

/// How much a holder has on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) chunks: u64,
    /// The size of the chunks, including the linked ones.
    pub(super) bytes: u64,
    /// The size of the pack and the rows.
    pub(super) own_bytes: u64,
}

/// One end of a link.
#[derive(Clone, Copy)]
pub(super) struct Link {
    pub(super) hash: ChunkHash,
    pub(super) len: u32,
    /// The holder at the other end.
    pub(super) other: BatchId,
}

enum Place<'a> {
    Row(&'a [u8]),
    Packed(Extent),
    Linked(Link),
}

/// An open holder. Its methods block.
pub(super) struct Holder {
    id: BatchId,
    packs: Arc<ServiceFiles>,
    /// Declared before the database, so that it is synced first when both are closed.
    pack: OnceCell<Pack>,
    database: Database,
    /// The database's file, which is not written before the first commit.
    file: DeferredFile,
    /// The offset from which the pack would be scanned after a crash.
    tail: Cell<Option<u64>>,
}

impl Holder {
    /// Opens a holder, and indexes the tail that a crash or an error has left.
    pub(super) fn open(
        id: BatchId,
        database: Database,
        file: DeferredFile,
        packs: Arc<ServiceFiles>,
    ) -> Result<Self, Error> {
        let holder = Self { id, packs, pack: OnceCell::new(), database, file, tail: Cell::new(None) };
        holder.tail.set(holder.stored_tail()?);

        if let Some(start) = holder.tail.get() {
            match holder.pack()?.scan(start)? {
                Scan { error: Some(error), .. } => return Err(error.into()),
                Scan { chunks, .. } => holder.index(chunks)?,
            }
        }
        Ok(holder)
    }

    fn stored_tail(&self) -> Result<Option<u64>, Error> {
        self.view(RECORD, |table| match table.last()? {
            Some((format, _)) if format.value() > TAIL_FORMAT => Err(newer_format()),
            Some((format, start)) if format.value() == TAIL_FORMAT => {
                Ok(Some(postcard::from_bytes(start.value()).map_err(|_| newer_format())?))
            }
            _ => Ok(None),
        })
    }

    /// Syncs the database if the pack has a tail.
    pub(super) fn end_tail(&self) -> Result<(), Error> {
        if self.tail.get().is_some() { self.commit(true, |_| Ok(())) } else { Ok(()) }
    }

    /// Opens or creates the pack.
    fn pack(&self) -> Result<&Pack, Error> {
        if let Some(pack) = self.pack.get() {
            return Ok(pack);
        }
        let file = self.packs.open(self.id.0)?;
        Ok(self.pack.get_or_init(|| Pack::new(file)))
    }

    pub(super) fn open_pack_size(&self) -> Option<u64> {
        self.pack.get()?.size().ok()
    }

    /// Reads a table. A table that was never written yields the default.
    pub(super) fn view<K: Key + 'static, V: Value + 'static, T: Default>(
        &self,
        table: TableDefinition<'_, K, V>,
        read: impl FnOnce(ReadOnlyTable<K, V>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match self.database.begin_read()?.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => Ok(T::default()),
            table => read(table?),
        }
    }

    /// Changes the database. A synced commit ends the tail, so that no scan brings back a chunk that was deleted.
    pub(super) fn commit(
        &self,
        needs_sync: bool,
        change: impl FnOnce(&WriteTransaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.file.persist()?;

        let mut write = self.database.begin_write()?;
        if needs_sync && self.tail.take().is_some() {
            write.open_table(RECORD)?.remove(TAIL_FORMAT)?;
        }
        change(&write)?;

        match self.pack.get() {
            _ if !needs_sync => write.set_durability(Durability::None)?,
            Some(pack) => pack.sync()?,
            None => {}
        }
        Ok(write.commit()?)
    }

    /// Returns `None` if no record has been written yet.
    pub(super) fn record(&self) -> Result<Option<Record>, Error> {
        self.view(RECORD, |table| {
            let Some(row) = table.range(..TAIL_FORMAT)?.next_back() else { return Ok(None) };
            Ok(Some(postcard::from_bytes(row?.1.value()).map_err(|_| newer_format())?))
        })
    }

    pub(super) fn set_record(&self, record: &Record) -> Result<(), Error> {
        let is_packed = self.view(PACKED, |table| Ok(!table.is_empty()?))?;
        self.commit(true, |write| {
            write.open_table(CHUNKS)?;
            write.open_table(HASHES)?;
            let mut table = write.open_table(RECORD)?;
            let format = if is_packed || table.get(2)?.is_some() { 2 } else { 1 };
            table.insert(format, &encode(record)[..])?;
            Ok(())
        })
    }

    fn insert(&self, places: &[(ChunkHash, Place<'_>)], needs_sync: bool) -> Result<(), Error> {
        let Usage { mut bytes, mut own_bytes, .. } = self.recorded_usage()?;
        self.commit(needs_sync, |write| {
            let (mut hashes, mut corrupt) = (write.open_table(HASHES)?, write.open_table(CORRUPT)?);
            let (mut rows, mut packed) = (write.open_table(CHUNKS)?, write.open_table(PACKED)?);
            let mut links = write.open_table(LINKS)?;
            for (hash, place) in places {
                let is_new = hashes.insert(hash, ())?.is_none() && corrupt.remove(hash)?.is_none();
                if !is_new {
                    rows.remove(hash)?;
                    packed.remove(hash)?;
                    links.remove(hash)?;
                }
                let len = u64::from(match place {
                    Place::Row(chunk) => rows.insert(hash, chunk).map(|_| chunk.len() as u32),
                    Place::Packed(extent) => packed.insert(hash, extent).map(|_| extent.1),
                    Place::Linked(link) => links.insert(hash, (link.other.0, link.len)).map(|_| link.len),
                }?);
                bytes += if is_new { len } else { 0 };
                own_bytes += if matches!(place, Place::Linked(_)) { 0 } else { len };
            }
            write.open_table(SIZE)?.insert((), (bytes, own_bytes))?;
            if packed.is_empty()? && links.is_empty()? { Ok(()) } else { upgrade(write) }
        })
    }

    /// Stores chunks as rows of the database, which version 0.1.13 reads.
    pub(super) fn add_rows(&self, chunks: &[(ChunkHash, &[u8])], needs_sync: bool) -> Result<(), Error> {
        // A sync of the pack alone would not cover these rows.
        self.end_tail()?;
        self.insert(&Vec::from_iter(chunks.iter().map(|(hash, it)| (*hash, Place::Row(it)))), needs_sync)
    }

    pub(super) fn add_packed(&self, chunks: &[(ChunkHash, &[u8])], needs_sync: bool) -> Result<(), Error> {
        let pack = self.pack()?;
        let places = pack.append(chunks, needs_sync)?.into_iter().map(Place::Packed);
        self.insert(&Vec::from_iter(chunks.iter().map(|it| it.0).zip(places)), false)?;

        let end = pack.size()?;
        let is_in_tail = self.tail.get().is_some_and(|start| (start..start + TAIL_BYTES_MAX).contains(&end));
        if !needs_sync || is_in_tail {
            return Ok(());
        }

        self.commit(true, |write| {
            Ok(write.open_table(RECORD)?.insert(TAIL_FORMAT, &encode(&end)[..]).map(drop)?)
        })?;
        self.tail.set(Some(end));
        Ok(())
    }

    pub(super) fn add_links(&self, links: &[Link]) -> Result<(), Error> {
        self.insert(&Vec::from_iter(links.iter().map(|it| (it.hash, Place::Linked(*it)))), true)
    }

    pub(super) fn add_backlinks(&self, links: &[Link]) -> Result<(), Error> {
        self.commit(true, |write| {
            let mut table = write.open_table(BACKLINKS)?;
            for link in links {
                table.insert((&link.hash, link.other.0), link.len)?;
            }
            upgrade(write)
        })
    }

    /// Deletes chunks and their backlinks, which leaves gaps in the pack.
    pub(super) fn remove(&self, deleted: &[ChunkHash]) -> Result<(), Error> {
        let Usage { mut bytes, mut own_bytes, .. } = self.recorded_usage()?;
        self.commit(true, |write| {
            let (mut hashes, mut backlinks) = (write.open_table(HASHES)?, write.open_table(BACKLINKS)?);
            let (mut rows, mut packed) = (write.open_table(CHUNKS)?, write.open_table(PACKED)?);
            let mut links = write.open_table(LINKS)?;
            for hash in deleted {
                hashes.remove(hash)?;
                backlinks.retain_in((hash, 0)..=(hash, u64::MAX), |_, _| false)?;
                let own = rows.remove(hash)?.map_or(0, |it| it.value().len() as u32)
                    + packed.remove(hash)?.map_or(0, |it| it.value().1);
                bytes = bytes.saturating_sub((own + links.remove(hash)?.map_or(0, |it| it.value().1)).into());
                own_bytes = own_bytes.saturating_sub(own.into());
            }
            Ok(write.open_table(SIZE)?.insert((), (bytes, own_bytes)).map(drop)?)
        })
    }

    /// Copies chunks into gaps of the pack. Their old places stay valid until the commit.
    pub(super) fn relocate(&self, moves: &[Move]) -> Result<(), Error> {
        self.commit(true, |write| {
            let mut packed = write.open_table(PACKED)?;
            for (hash, from, to) in moves {
                let is_unchanged = packed.get(hash)?.is_some_and(|it| it.value() == *from);
                if is_unchanged && let Some(chunk) = self.pack()?.read(*from)? {
                    packed.insert(hash, self.pack()?.write(*to, &[(*hash, &chunk)])?[0])?;
                }
            }
            Ok(())
        })
    }

    /// Returns the end of the last chunk in the pack.
    pub(super) fn indexed_end(&self) -> Result<u64, Error> {
        self.view(PACKED, |table| {
            table.iter()?.try_fold(0, |end: u64, row| {
                let (offset, len) = row?.1.value();
                Ok(end.max(offset.saturating_add(len.into())))
            })
        })
    }

    /// Cuts off the gap at the end of the pack.
    pub(super) fn truncate_pack(&self) -> Result<(), Error> {
        if self.packs.list()?.contains(&self.id.0) {
            self.truncate_pack_at(self.indexed_end()?)?;
            // Otherwise a power cut would take the freed space back.
            self.pack()?.sync()?;
        }
        Ok(())
    }

    pub(super) fn truncate_pack_at(&self, len: u64) -> Result<(), Error> {
        // Otherwise the next chunks could be written before the start of the tail.
        self.end_tail()?;
        Ok(self.pack()?.truncate(len)?)
    }

    pub(super) fn extents(&self) -> Result<SortedMap<Extent, ChunkHash>, Error> {
        self.view(PACKED, |it| {
            it.iter()?.map(|row| Ok(row.map(|it| (it.1.value(), *it.0.value()))?)).collect()
        })
    }

    /// Returns the holders that may link to a chunk.
    pub(super) fn linkers(&self, hash: &ChunkHash) -> Result<Vec<BatchId>, Error> {
        self.view(BACKLINKS, |it| {
            it.range((hash, 0)..=(hash, u64::MAX))?.map(|row| Ok(BatchId(row?.0.value().1))).collect()
        })
    }

    /// Indexes the intact chunks of the pack, as far as it is readable.
    pub(super) fn index_pack(&self) -> Result<(), Error> {
        self.index(self.pack()?.scan(0)?.chunks)
    }

    fn index(&self, chunks: Vec<(ChunkHash, Extent)>) -> Result<(), Error> {
        let mut places = Vec::new();
        for (hash, extent) in chunks {
            if self.extent(&hash)? != Some(extent) {
                places.push((hash, Place::Packed(extent)));
            }
        }
        self.insert(&places, true)
    }

    pub(super) fn extent(&self, hash: &ChunkHash) -> Result<Option<Extent>, Error> {
        self.view(PACKED, |table| Ok(table.get(hash)?.map(|it| it.value())))
    }

    /// Returns a verified chunk, without following a link.
    pub(super) fn read(&self, hash: &ChunkHash) -> Result<Option<Bytes>, Error> {
        let chunk = match self.extent(hash)? {
            Some(extent) => match self.pack()?.read(extent) {
                Ok(chunk) => chunk,
                // If the disk still completes a sync, only this chunk's sector is bad.
                Err(_) => self.commit(true, |_| Ok(())).map(|()| None)?,
            },
            None => self.view(CHUNKS, |table| Ok(table.get(hash)?.map(|it| it.value().to_vec())))?,
        };
        Ok(chunk.filter(|chunk| blake3::hash(chunk) == *hash).map(Bytes::from))
    }

    /// Returns the holder to which a chunk is linked.
    pub(super) fn target(&self, hash: &ChunkHash) -> Result<Option<BatchId>, Error> {
        self.view(LINKS, |table| Ok(table.get(hash)?.map(|it| BatchId(it.value().0))))
    }

    pub(super) fn links(&self) -> Result<Vec<Link>, Error> {
        let link = |hash: &ChunkHash, (other, len)| Link { hash: *hash, len, other: BatchId(other) };
        self.view(LINKS, |it| {
            it.iter()?.map(|row| Ok(row.map(|it| link(it.0.value(), it.1.value()))?)).collect()
        })
    }

    pub(super) fn backlinks(&self) -> Result<Vec<Link>, Error> {
        let link = |(hash, other): (&ChunkHash, _), len| Link { hash: *hash, len, other: BatchId(other) };
        self.view(BACKLINKS, |it| {
            it.iter()?.map(|row| Ok(row.map(|it| link(it.0.value(), it.1.value()))?)).collect()
        })
    }

    /// Marks a chunk as corrupt, and returns whether the holder had it.
    pub(super) fn discard(&self, hash: &ChunkHash) -> Result<bool, Error> {
        if !self.missing(&[*hash])?.is_empty() {
            return Ok(false);
        }
        self.commit(true, |write| {
            write.open_table(HASHES)?.remove(hash)?;
            write.open_table(CORRUPT)?.insert(hash, ())?;
            Ok(())
        })?;
        Ok(true)
    }

    /// Lists a discarded chunk again, after it has turned out to be readable. Returns whether it was discarded.
    pub(super) fn reinstate(&self, hash: &ChunkHash) -> Result<bool, Error> {
        if self.missing(&[*hash])?.is_empty() {
            return Ok(false);
        }
        self.commit(true, |write| {
            write.open_table(CORRUPT)?.remove(hash)?;
            write.open_table(HASHES)?.insert(hash, ())?;
            Ok(())
        })?;
        Ok(true)
    }

    pub(super) fn corrupt(&self, count: usize) -> Result<Vec<ChunkHash>, Error> {
        self.view(CORRUPT, |table| table.iter()?.take(count).map(|row| Ok(*row?.0.value())).collect())
    }

    /// Returns up to `count` hashes that follow `after`.
    pub(super) fn list(&self, after: Option<ChunkHash>, count: usize) -> Result<Vec<ChunkHash>, Error> {
        let start = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        self.view(HASHES, |table| {
            let rows = table.range((start, Bound::Unbounded))?;
            rows.take(count).map(|row| Ok(*row?.0.value())).collect()
        })
    }

    pub(super) fn missing(&self, hashes: &[ChunkHash]) -> Result<Vec<ChunkHash>, Error> {
        let table = self.database.begin_read()?.open_table(HASHES)?;
        let lacks = |hash: &ChunkHash| Ok(table.get(hash)?.is_none().then_some(*hash));
        hashes.iter().map(lacks).filter_map(Result::transpose).collect()
    }

    pub(super) fn usage(&self) -> Result<Usage, Error> {
        let mut usage = self.recorded_usage()?;
        for hash in self.corrupt(usize::MAX)? {
            usage.bytes = usage.bytes.saturating_sub(self.extent(&hash)?.map_or(0, |(_, len)| len.into()));
        }
        Ok(usage)
    }

    /// Returns the usage with the sizes of the discarded chunks.
    fn recorded_usage(&self) -> Result<Usage, Error> {
        let (bytes, own_bytes) = match self.view(SIZE, |table| Ok(table.get(())?.map(|it| it.value())))? {
            Some(size) => size,
            None => [self.estimate_size()?; 2].into(),
        };
        Ok(Usage { chunks: self.view(HASHES, |table| Ok(table.len()?))?, bytes, own_bytes })
    }

    /// Extrapolates the size from the first rows, because the exact one would need a read of the whole database.
    fn estimate_size(&self) -> Result<u64, Error> {
        self.view(CHUNKS, |table| {
            let lengths = table.iter()?.take(256).map(|row| Ok(row?.1.value().len() as u64));
            let lengths = lengths.collect::<Result<Vec<_>, Error>>()?;
            Ok(lengths.iter().sum::<u64>() * table.len()? / lengths.len().max(1) as u64)
        })
    }
}

fn newer_format() -> Error {
    std::io::Error::other("a newer version wrote them; upgrade this node").into()
}

/// Changes the format to 2, which version 0.1.13 neither reads nor deletes.
fn upgrade(write: &WriteTransaction) -> Result<(), Error> {
    let mut table = write.open_table(RECORD)?;
    let old = table.get(1)?.map(|it| it.value().to_vec());
    if let Some(record) = old {
        table.remove(1)?;
        table.insert(2, record.as_slice())?;
    }
    Ok(())
}
