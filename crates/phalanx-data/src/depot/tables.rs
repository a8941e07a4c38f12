//! The tables of a worker's index. Their names, keys and values are the stored format, which [`FORMAT`] numbers.

use redb::{
    Key, ReadOnlyTable, ReadTransaction, Table, TableDefinition, TableError, Value, WriteTransaction,
};

/// The number of the format that this version writes.
pub(super) const FORMAT: u8 = 1;

/// A set and a part of it.
pub(super) type CopyKey = (&'static str, u8);
/// Entries, objects, bytes, former bytes, sum.
pub(super) type SizeRow = (u64, u64, u64, u64, u128);
/// A name in a copy.
pub(super) type NameKey = (&'static str, u8, &'static str);
/// A name in a copy, and the milliseconds and the lot of a stamp.
pub(super) type VersionKey = (&'static str, u8, &'static str, u64, u64);
/// The same in the order of time.
pub(super) type TimeKey = (&'static str, u8, u64, u64, &'static str);
/// Since when a version is a former one, and which.
pub(super) type FormerTimeKey = (u64, &'static str, u8, &'static str, u64, u64);

/// What holds for the whole folder: `format` and `cluster`.
pub(super) const FACTS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("facts");
/// The orders of each copy.
pub(super) const COPIES: TableDefinition<'_, CopyKey, &[u8]> = TableDefinition::new("copies");
/// What a copy comes to: entries, objects among them, their bytes, those of former versions, and the sum of the entries' fingerprints.
pub(super) const SIZES: TableDefinition<'_, CopyKey, SizeRow> = TableDefinition::new("sizes");
/// The last word on each name.
pub(super) const ENTRIES: TableDefinition<'_, NameKey, &[u8]> = TableDefinition::new("entries");
/// Each entry by its stamp.
pub(super) const TIMES: TableDefinition<'_, TimeKey, ()> = TableDefinition::new("times");
/// For each minute of stamps: how many entries, and the sum of their fingerprints.
pub(super) const MINUTES: TableDefinition<'_, (&str, u8, u64), (u64, u128)> = TableDefinition::new("minutes");
/// The bytes of small objects.
pub(super) const CONTENTS: TableDefinition<'_, u128, &[u8]> = TableDefinition::new("contents");
/// The files of large objects, with their sizes.
pub(super) const FILES: TableDefinition<'_, u128, u64> = TableDefinition::new("files");
/// What was overwritten or removed.
pub(super) const FORMER: TableDefinition<'_, VersionKey, &[u8]> = TableDefinition::new("former");
/// The same in the order in which it goes.
pub(super) const FORMER_TIMES: TableDefinition<'_, FormerTimeKey, ()> = TableDefinition::new("former-times");

/// The records of each copy in the order in which they came to it, by the names of their entries.
pub(super) const RECORDS: TableDefinition<'_, (&str, u8, u64), &str> = TableDefinition::new("records");
/// For each copy with records how often it was let go, and the last number.
pub(super) const NUMBERS: TableDefinition<'_, CopyKey, (u64, u64)> = TableDefinition::new("numbers");

/// The quarantined objects, with their entries.
pub(super) const DAMAGED: TableDefinition<'_, NameKey, &[u8]> = TableDefinition::new("damaged");
/// The chunk hashes of each file, in numbered rows.
pub(super) const CHUNK_HASHES: TableDefinition<'_, (u128, u64), &[u8]> = TableDefinition::new("chunk-hashes");
/// Whether each replica is filled.
pub(super) const FILLED: TableDefinition<'_, CopyKey, bool> = TableDefinition::new("filled");

/// The fact that holds the sum of [`FILES`].
pub(super) const FILE_BYTES: &str = "file-bytes";
/// The fact that holds the bytes deleted from the index since its last compaction.
pub(super) const FREED_BYTES: &str = "freed-bytes";
/// The fact that says that this index has had [`FILLED`] since its creation.
pub(super) const FILL_MARKS: &str = "fill-marks";

/// Opens a table that an index written by version 0.1.12 lacks until its next commit.
pub(super) fn optional<K: Key + 'static, V: Value + 'static>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<Option<ReadOnlyTable<K, V>>, TableError> {
    match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        opened => opened.map(Some),
    }
}

/// All of them, open for one change.
pub(super) struct Tables<'t> {
    pub(super) copies: Table<'t, CopyKey, &'static [u8]>,
    pub(super) sizes: Table<'t, CopyKey, SizeRow>,
    pub(super) entries: Table<'t, NameKey, &'static [u8]>,
    pub(super) times: Table<'t, TimeKey, ()>,
    pub(super) minutes: Table<'t, (&'static str, u8, u64), (u64, u128)>,
    pub(super) contents: Table<'t, u128, &'static [u8]>,
    pub(super) files: Table<'t, u128, u64>,
    pub(super) former: Table<'t, VersionKey, &'static [u8]>,
    pub(super) former_times: Table<'t, FormerTimeKey, ()>,
    pub(super) records: Table<'t, (&'static str, u8, u64), &'static str>,
    pub(super) numbers: Table<'t, CopyKey, (u64, u64)>,
    pub(super) facts: Table<'t, &'static str, &'static [u8]>,
    pub(super) damaged: Table<'t, NameKey, &'static [u8]>,
    pub(super) chunk_hashes: Table<'t, (u128, u64), &'static [u8]>,
    pub(super) filled: Table<'t, CopyKey, bool>,
}

impl<'t> Tables<'t> {
    pub(super) fn open(transaction: &'t WriteTransaction) -> Result<Self, TableError> {
        Ok(Self {
            copies: transaction.open_table(COPIES)?,
            sizes: transaction.open_table(SIZES)?,
            entries: transaction.open_table(ENTRIES)?,
            times: transaction.open_table(TIMES)?,
            minutes: transaction.open_table(MINUTES)?,
            contents: transaction.open_table(CONTENTS)?,
            files: transaction.open_table(FILES)?,
            former: transaction.open_table(FORMER)?,
            former_times: transaction.open_table(FORMER_TIMES)?,
            records: transaction.open_table(RECORDS)?,
            numbers: transaction.open_table(NUMBERS)?,
            facts: transaction.open_table(FACTS)?,
            damaged: transaction.open_table(DAMAGED)?,
            chunk_hashes: transaction.open_table(CHUNK_HASHES)?,
            filled: transaction.open_table(FILLED)?,
        })
    }
}
