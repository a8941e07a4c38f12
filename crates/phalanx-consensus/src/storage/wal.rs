//! The write-ahead log (WAL), which makes log entries and votes durable without a commit of the database.
//!
//! The file has a fixed size, so an append needs no disk space and changes no metadata. A record takes whole sectors:
//!
//! | bytes | field of a sector |
//! |---|---|
//! | 8 | the checksum of the rest |
//! | 8 | the generation, which changes at each checkpoint |
//! | 2 + 2 | the number of the record's first sector, and of the sector after its last |
//! | 492 | the next part of the record |
//!
//! A disk writes a sector atomically. A torn write therefore leaves intact sectors of an earlier generation, and a
//! wrong checksum means damage. Numbers are big-endian.

use std::ops::Range;

use bytes::{Buf, BufMut};
use redb::StorageBackend;

use super::Result;

pub(super) const SECTOR_BYTES: usize = 512;
const PAYLOAD_BYTES: usize = SECTOR_BYTES - 20;
const SECTORS: usize = 2_048;

/// The size of the writes that erase the file. After larger ones, Linux caches and dirties it in larger units.
pub(super) const PAGE_BYTES: usize = 4_096;

/// The generation of an erased sector. It differs from that of a sector that the disk has zeroed.
const ERASED: u64 = 1;

pub(super) struct Wal {
    file: Box<dyn StorageBackend>,
    pub(super) generation: u64,
    /// The first free sector, or `None` if only a checkpoint makes the file writable again.
    next: Option<usize>,
}

/// The records of one generation.
#[derive(Default)]
pub(super) struct Recovered {
    /// The complete records, padded with zeros.
    pub(super) records: Vec<Vec<u8>>,
    /// Whether damage follows them, so that acknowledged records may be missing.
    pub(super) has_loss: bool,
}

impl Wal {
    /// Allocates the file, and removes all records.
    pub(super) fn erase(file: Box<dyn StorageBackend>) -> Result<Self> {
        let page = Sector::encode(ERASED, &(0..0), &[]).repeat(PAGE_BYTES / SECTOR_BYTES);
        file.set_len((SECTORS * SECTOR_BYTES) as u64)?;
        for offset in (0..SECTORS * SECTOR_BYTES).step_by(PAGE_BYTES) {
            file.write(offset as u64, &page)?;
        }
        file.sync_data()?;
        Ok(Self { file, generation: ERASED, next: None })
    }

    /// Reads the records of `generation`, up to the first that is torn or damaged.
    pub(super) fn recover(file: Box<dyn StorageBackend>, generation: u64) -> Result<(Self, Recovered)> {
        // A killed process may have left its last record in the page cache.
        file.sync_data()?;
        let mut bytes = vec![0; SECTORS * SECTOR_BYTES];
        let length = file.len()?.min(bytes.len() as u64) as usize;
        file.read(0, &mut bytes[..length])?;
        let sectors: Vec<_> = bytes.chunks(SECTOR_BYTES).map(Sector::decode).collect();
        Ok((Self { file, generation, next: None }, scan(&sectors, generation)))
    }

    /// Writes and syncs a record. Returns false if a checkpoint must come first.
    pub(super) fn append(&mut self, record: &[u8]) -> Result<bool> {
        let sectors = self.next.take().map(|next| next..next + record.len().div_ceil(PAYLOAD_BYTES));
        let Some(sectors) = sectors.filter(|sectors| sectors.end <= SECTORS) else { return Ok(false) };
        let parts = record.chunks(PAYLOAD_BYTES).map(|part| Sector::encode(self.generation, &sectors, part));
        self.file.write((sectors.start * SECTOR_BYTES) as u64, parts.collect::<Vec<_>>().as_flattened())?;
        if !phalanx_base::planted!("ack-before-sync") {
            self.file.sync_data()?;
        }
        self.next = Some(sectors.end);
        Ok(true)
    }

    /// Continues at the start of the file, after a checkpoint that has stored `generation`.
    pub(super) fn rewind(&mut self, generation: u64) {
        (self.generation, self.next) = (generation, Some(0));
    }
}

pub(super) fn hash(bytes: &[u8]) -> u64 {
    blake3::hash(bytes).as_slice().get_u64()
}

struct Sector<'a> {
    is_intact: bool,
    generation: u64,
    record: Range<usize>,
    payload: &'a [u8],
}

impl<'a> Sector<'a> {
    fn encode(generation: u64, record: &Range<usize>, payload: &[u8]) -> [u8; SECTOR_BYTES] {
        let mut bytes = [0; SECTOR_BYTES];
        let mut rest = &mut bytes[8..];
        rest.put_u64(generation);
        rest.put_u16(record.start as u16);
        rest.put_u16(record.end as u16);
        rest.put_slice(payload);
        let checksum = hash(&bytes[8..]);
        bytes.as_mut_slice().put_u64(checksum);
        bytes
    }

    fn decode(mut bytes: &'a [u8]) -> Self {
        Self {
            is_intact: bytes.get_u64() == hash(bytes),
            generation: bytes.get_u64(),
            record: bytes.get_u16().into()..bytes.get_u16().into(),
            payload: bytes,
        }
    }
}

fn scan(sectors: &[Sector<'_>], generation: u64) -> Recovered {
    let is_current = |sector: &Sector<'_>| sector.is_intact && sector.generation == generation;
    // Damage to a free sector is harmless. An intact sector with the same generation shows that it was free.
    let is_free = |sector: &Sector<'_>| {
        sector.generation != generation
            && sectors.iter().any(|other| other.is_intact && other.generation == sector.generation)
    };
    let (mut found, mut start) = (Recovered::default(), 0);
    while start < SECTORS {
        let belongs = |sector: &Sector<'_>| is_current(sector) && sector.record.start == start;
        let end = sectors[start..].iter().find(|it| belongs(it)).map_or(0, |it| it.record.end);
        let record = &sectors[start..end.clamp(start + 1, SECTORS)];
        if !record.iter().all(belongs) {
            let has_successor =
                sectors.iter().any(|sector| is_current(sector) && sector.record.start > start);
            found.has_loss = has_successor || !record.iter().any(is_free);
            break;
        }
        found.records.push(record.iter().map(|sector| sector.payload).collect::<Vec<_>>().concat());
        start += record.len();
    }
    found
}
