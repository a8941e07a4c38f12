//! The tables of a replica store's index. Their names, keys and values are the stored format, whose version
//! is [`FORMAT`].

use redb::{
    Key, ReadOnlyTable, ReadTransaction, Table, TableDefinition, TableError, Value, WriteTransaction,
};

/// The version of the stored format that this release writes.
pub(super) const FORMAT: u8 = 1;

/// A replica's set name and shard number.
pub(super) type ReplicaKey = (&'static str, u8);
/// The stored form of a replica's size. The fields are the number of entries, the number of objects, their
/// bytes, the bytes of former versions, and a checksum of all entries.
pub(super) type SizeRow = (u64, u64, u64, u64, u128);
/// A set name, a shard number and an object name.
pub(super) type NameKey = (&'static str, u8, &'static str);
/// A [`NameKey`] followed by a timestamp's milliseconds and tiebreaker.
pub(super) type VersionKey = (&'static str, u8, &'static str, u64, u64);
/// The fields of a [`VersionKey`] with the timestamp before the object name, so that entries sort by time.
pub(super) type TimeKey = (&'static str, u8, u64, u64, &'static str);
/// The index key of a superseded object version: the time at which it was superseded, followed by the fields
/// of its [`VersionKey`].
pub(super) type FormerTimeKey = (u64, &'static str, u8, &'static str, u64, u64);

/// Metadata of the whole store, such as its `format` and `cluster`.
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("facts");
/// The shard configuration of each replica.
pub(super) const REPLICAS: TableDefinition<'_, ReplicaKey, &[u8]> = TableDefinition::new("copies");
/// The size of each replica: entries, objects, their bytes, the bytes of former versions, and the sum of the
/// entries' fingerprints.
pub(super) const SIZES: TableDefinition<'_, ReplicaKey, SizeRow> = TableDefinition::new("sizes");
/// The current entry for each object name.
pub(super) const ENTRIES: TableDefinition<'_, NameKey, &[u8]> = TableDefinition::new("entries");
/// The current entries, ordered by timestamp.
pub(super) const TIMES: TableDefinition<'_, TimeKey, ()> = TableDefinition::new("times");
/// A summary of each shard's entries, grouped by the minute of their timestamp. A row holds the number of
/// entries in that minute and the sum of their fingerprints.
pub(super) const MINUTES: TableDefinition<'_, (&str, u8, u64), (u64, u128)> = TableDefinition::new("minutes");
/// The bytes of small objects.
pub(super) const CONTENTS: TableDefinition<'_, u128, &[u8]> = TableDefinition::new("contents");
/// The files of large objects, with their sizes.
pub(super) const FILES: TableDefinition<'_, u128, u64> = TableDefinition::new("files");
/// The former versions of overwritten and removed objects.
pub(super) const FORMER: TableDefinition<'_, VersionKey, &[u8]> = TableDefinition::new("former");
/// The former versions of overwritten and removed objects, in the order in which they expire.
pub(super) const FORMER_TIMES: TableDefinition<'_, FormerTimeKey, ()> = TableDefinition::new("former-times");

/// The entry names of each replica's record batches, by sequence number.
pub(super) const RECORDS: TableDefinition<'_, (&str, u8, u64), &str> = TableDefinition::new("records");
/// For each replica that has records: its incarnation (how often this worker has released the replica) and
/// its last sequence number.
pub(super) const SEQUENCES: TableDefinition<'_, ReplicaKey, (u64, u64)> = TableDefinition::new("numbers");

/// The quarantined objects, with their entries.
pub(super) const DAMAGED: TableDefinition<'_, NameKey, &[u8]> = TableDefinition::new("damaged");
/// The table of the hashes of each object file's chunks. A file's hashes are stored in numbered rows.
pub(super) const CHUNK_HASHES: TableDefinition<'_, (u128, u64), &[u8]> = TableDefinition::new("chunk-hashes");
/// The table that records whether each replica has been filled, that is, populated from the other replicas.
pub(super) const FILLED: TableDefinition<'_, ReplicaKey, bool> = TableDefinition::new("filled");

/// The key in [`META`] that holds the total size of [`FILES`].
pub(super) const FILE_BYTES: &str = "file-bytes";
/// The key in [`META`] that holds the bytes deleted from the index since its last compaction.
pub(super) const FREED_BYTES: &str = "freed-bytes";
/// A marker key in the table [`META`]. If it is present, the table [`FILLED`] has existed ever since the
/// index was created.
pub(super) const FILL_MARKS: &str = "fill-marks";

/// Opens a table, or returns `None` if it does not exist. An index written by version 0.1.12 lacks some
/// tables until its next commit.
pub(super) fn optional<K: Key + 'static, V: Value + 'static>(
    transaction: &ReadTransaction,
    table: TableDefinition<'_, K, V>,
) -> Result<Option<ReadOnlyTable<K, V>>, TableError> {
    match transaction.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        opened => opened.map(Some),
    }
}

/// All tables of the index, open for one write transaction.
pub(super) struct Tables<'t> {
    pub(super) replicas: Table<'t, ReplicaKey, &'static [u8]>,
    pub(super) sizes: Table<'t, ReplicaKey, SizeRow>,
    pub(super) entries: Table<'t, NameKey, &'static [u8]>,
    pub(super) times: Table<'t, TimeKey, ()>,
    pub(super) minutes: Table<'t, (&'static str, u8, u64), (u64, u128)>,
    pub(super) contents: Table<'t, u128, &'static [u8]>,
    pub(super) files: Table<'t, u128, u64>,
    pub(super) former: Table<'t, VersionKey, &'static [u8]>,
    pub(super) former_times: Table<'t, FormerTimeKey, ()>,
    pub(super) records: Table<'t, (&'static str, u8, u64), &'static str>,
    pub(super) sequences: Table<'t, ReplicaKey, (u64, u64)>,
    pub(super) meta: Table<'t, &'static str, &'static [u8]>,
    pub(super) damaged: Table<'t, NameKey, &'static [u8]>,
    pub(super) chunk_hashes: Table<'t, (u128, u64), &'static [u8]>,
    pub(super) filled: Table<'t, ReplicaKey, bool>,
}

impl<'t> Tables<'t> {
    pub(super) fn open(transaction: &'t WriteTransaction) -> Result<Self, TableError> {
        Ok(Self {
            replicas: transaction.open_table(REPLICAS)?,
            sizes: transaction.open_table(SIZES)?,
            entries: transaction.open_table(ENTRIES)?,
            times: transaction.open_table(TIMES)?,
            minutes: transaction.open_table(MINUTES)?,
            contents: transaction.open_table(CONTENTS)?,
            files: transaction.open_table(FILES)?,
            former: transaction.open_table(FORMER)?,
            former_times: transaction.open_table(FORMER_TIMES)?,
            records: transaction.open_table(RECORDS)?,
            sequences: transaction.open_table(SEQUENCES)?,
            meta: transaction.open_table(META)?,
            damaged: transaction.open_table(DAMAGED)?,
            chunk_hashes: transaction.open_table(CHUNK_HASHES)?,
            filled: transaction.open_table(FILLED)?,
        })
    }
}
