//! Remembers the hashes of files, so that a cached rerun need not read the unchanged ones.
//!
//! A file counts as unchanged while its device, inode, size, modification time and change time are. An editor can restore
//! the modification time, but not the change time.
//!
//! The table has a fixed number of *slots*, and a file's inode selects its slot. A slot holds a hash, and a checksum of that
//! hash and the file's version. A collision, a concurrent write or damage therefore only causes a file to be read, so the table
//! needs no lock, sync or eviction.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{ChunkHash, Content};
use phalanx_node::{SystemWallClock, WallClock};
use rustix::process::{Resource, getrlimit};

use super::whole_file::chunk_hashes;

const SLOTS: u64 = 1 << 20;
const SLOT_BYTES: u64 = size_of::<Slot>() as u64;

/// The coarsest resolution of file times. A younger file could be written again without getting another time.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

/// A hash, and its checksum.
type Slot = [ChunkHash; 2];

/// The function with which a file was hashed.
#[derive(Debug, Clone, Copy)]
pub enum HashKind {
    /// The root of the file's tree of chunks.
    Root = 1,
    /// BLAKE3 of the file's bytes.
    Plain = 2,
}

/// The hashes of the files that were read before. The methods block.
pub struct FileHashes {
    table: Arc<Table>,
    trusts_all_file_systems: bool,
    /// Whether every lookup misses.
    is_refreshing: bool,
}

phalanx_base::opaque_debug!(FileHashes);

enum Table {
    /// A sparse file.
    File(File),
    Memory(Mutex<SortedMap<u64, Slot>>),
}

/// A file's state before it is read, and its hash if that is known.
pub struct FileLookup<'a> {
    hashes: &'a FileHashes,
    kind: HashKind,
    metadata: Metadata,
    /// Whether any later write will give the file another version.
    shows_changes: bool,
    /// The hash, unless the file has to be read.
    pub hash: Option<ChunkHash>,
}

phalanx_base::opaque_debug!(FileLookup<'a>);

impl FileHashes {
    fn new(table: Table) -> Self {
        Self { table: Arc::new(table), trusts_all_file_systems: false, is_refreshing: false }
    }

    /// Returns a table that ends with this value.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::new(Table::Memory(Mutex::default()))
    }

    /// Opens or creates a table that several processes may use at once.
    pub fn open(path: &Path) -> io::Result<Self> {
        // A write beyond this limit would kill the process.
        if getrlimit(Resource::Fsize).current.is_some_and(|limit| limit < SLOTS * SLOT_BYTES) {
            return Ok(Self::in_memory());
        }

        fs::DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(path))?;
        let file =
            File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        Ok(Self::new(Table::File(file)))
    }

    /// Returns a view of the same table that has every file read, and replaces its hash.
    #[must_use]
    pub fn refreshing(&self) -> Self {
        Self { table: self.table.clone(), is_refreshing: true, ..*self }
    }

    /// Also remembers the files on file systems that may not keep a change time.
    #[must_use]
    pub fn trusting_all_file_systems(self) -> Self {
        Self { trusts_all_file_systems: true, ..self }
    }

    /// Looks up a file that was just opened. Opening makes an NFS client revalidate its cached attributes.
    pub fn look_up(&self, file: &File, kind: HashKind) -> io::Result<FileLookup<'_>> {
        let now = Duration::from_millis(SystemWallClock.unix_ms());
        let metadata = file.metadata()?;
        let changed_at = Duration::new(metadata.ctime().unsigned_abs(), metadata.ctime_nsec() as u32);
        let is_settled = now >= changed_at + TIME_RESOLUTION;
        let shows_changes = is_settled && (self.trusts_all_file_systems || keeps_change_times(file));

        let [hash, sum] = self.read_slot(&metadata, kind);
        let hash = (!self.is_refreshing && sum == checksum(&metadata, kind, &hash)).then_some(hash);
        Ok(FileLookup { hashes: self, kind, metadata, shows_changes, hash })
    }

    /// Returns the hash that the first `len` bytes of a file have in a chunk store.
    pub(crate) fn root_hash(&self, file: &File, len: u64) -> io::Result<ChunkHash> {
        let lookup = self.look_up(file, HashKind::Root)?;
        let is_whole = lookup.metadata.len() == len;
        if is_whole && let Some(hash) = lookup.hash {
            return Ok(hash);
        }

        let hash =
            Content::root_hash(chunk_hashes(file, len).collect::<io::Result<_>>()?).unwrap_or_default();
        if is_whole {
            lookup.remember(hash, &file.metadata()?);
        }
        Ok(hash)
    }

    /// Runs `change`, which sets a file's times, mode or links, and keeps the file's hash despite the new change time.
    ///
    /// A write within the same tick of the file system's clock may go unnoticed. This is therefore only called for results,
    /// and keeps nothing if that clock counts whole seconds.
    pub fn preserve<T>(&self, file: &File, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let before = self.look_up(file, HashKind::Root)?;
        let outcome = change()?;

        if let Some(hash) = before.hash
            && let Ok(after) = file.metadata()
            && after.len() == before.metadata.len()
            && after.ctime_nsec() != 0
        {
            self.write_slot(&after, HashKind::Root, [hash, checksum(&after, HashKind::Root, &hash)]);
        }
        Ok(outcome)
    }

    /// Forgets a file that has turned out not to have its hash.
    pub(super) fn forget(&self, file: &File) {
        if let Ok(metadata) = file.metadata() {
            self.write_slot(&metadata, HashKind::Root, Slot::default());
        }
    }

    fn read_slot(&self, file: &Metadata, kind: HashKind) -> Slot {
        let mut slot = Slot::default();
        match &*self.table {
            // A slot beyond the end of the table is empty.
            Table::File(table) => _ = table.read_exact_at(slot.as_flattened_mut(), offset(file, kind)),
            Table::Memory(slots) => {
                let slots = slots.lock().unwrap_or_else(PoisonError::into_inner);
                slot = slots.get(&offset(file, kind)).copied().unwrap_or_default();
            }
        }
        slot
    }

    fn write_slot(&self, file: &Metadata, kind: HashKind, slot: Slot) {
        match &*self.table {
            // After an error, the file is read again.
            Table::File(table) => _ = table.write_all_at(slot.as_flattened(), offset(file, kind)),
            Table::Memory(slots) => {
                slots.lock().unwrap_or_else(PoisonError::into_inner).insert(offset(file, kind), slot);
            }
        }
    }
}

impl FileLookup<'_> {
    /// Returns the file's size at the lookup.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.metadata.len()
    }

    /// Stores the hash of the bytes that were read between the lookup and `after`, unless a change could go unnoticed.
    pub fn remember(&self, hash: ChunkHash, after: &Metadata) {
        if self.shows_changes && version(after) == version(&self.metadata) {
            let slot = [hash, checksum(&self.metadata, self.kind, &hash)];
            self.hashes.write_slot(&self.metadata, self.kind, slot);
        }
    }
}

/// Returns the position of a file's slot. The files of a directory mostly have nearby inodes, which do not collide.
fn offset(file: &Metadata, kind: HashKind) -> u64 {
    let spread = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    let start = spread(file.dev() ^ spread(file.ino() / SLOTS)) + kind as u64 * SLOTS / 2;
    file.ino().wrapping_add(start) % SLOTS * SLOT_BYTES
}

fn version(file: &Metadata) -> [i64; 7] {
    let [device, inode, len] = [file.dev(), file.ino(), file.len()].map(u64::cast_signed);
    [device, inode, len, file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()]
}

fn checksum(file: &Metadata, kind: HashKind, hash: &ChunkHash) -> ChunkHash {
    let mut hasher = blake3::Hasher::new_keyed(hash);
    hasher.update(&[kind as u8]).update(version(file).map(i64::to_le_bytes).as_flattened());
    hasher.finalize().into()
}

/// Returns whether every write advances a file's change time. FAT does not guarantee that, nor does tmpfs for a mapped
/// file. On FUSE, SMB and OverlayFS, the answer depends on an underlying file system that this process cannot identify.
#[cfg(target_os = "linux")]
fn keeps_change_times(file: &File) -> bool {
    /// The magic numbers that `statfs` returns.
    const FILE_SYSTEMS: [u32; 10] = [
        0x0000_ef53, // ext4
        0x5846_5342, // XFS
        0x9123_683e, // Btrfs
        0x2fc1_2fc1, // ZFS
        0xf2f5_2010, // F2FS
        0x0000_6969, // NFS
        0x0bd0_0bd0, // Lustre
        0x4750_4653, // GPFS
        0x00c3_6400, // CephFS
        0xca45_1a4e, // bcachefs
    ];
    rustix::fs::fstatfs(file).is_ok_and(|it| FILE_SYSTEMS.contains(&(it.f_type as u32)))
}

#[cfg(not(target_os = "linux"))]
fn keeps_change_times(_: &File) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Remembers a hash as if the file had not changed for a while.
    fn remember(hashes: &FileHashes, file: &File) {
        let lookup = FileLookup { shows_changes: true, ..hashes.look_up(file, HashKind::Root).unwrap() };
        lookup.remember([7; 32], &file.metadata().unwrap());
    }

    fn known(hashes: &FileHashes, file: &File) -> Option<ChunkHash> {
        hashes.look_up(file, HashKind::Root).unwrap().hash
    }

    /// Repeats `change` until the file's change time has advanced.
    fn until_noticed(file: &File, change: impl Fn()) {
        let before = version(&file.metadata().unwrap());
        while version(&file.metadata().unwrap()) == before {
            change();
        }
    }

    #[test]
    fn hash_outlasts_a_process_and_a_new_link_but_no_edit() {
        let root = tempfile::tempdir().unwrap();
        let open = || FileHashes::open(&root.path().join("cache/hashes")).unwrap();
        let file = File::create_new(root.path().join("file")).unwrap();
        file.write_all_at(b"old", 0).unwrap();

        remember(&open(), &file);
        let hashes = open();
        assert_eq!(known(&hashes, &file), Some([7; 32]));
        assert_eq!(hashes.look_up(&file, HashKind::Plain).unwrap().hash, None);

        until_noticed(&file, || {
            let link = || fs::hard_link(root.path().join("file"), root.path().join("link"));
            hashes
                .preserve(&file, || link().and_then(|()| fs::remove_file(root.path().join("link"))))
                .unwrap();
        });
        let has_fine_times = file.metadata().unwrap().ctime_nsec() != 0;
        assert_eq!(known(&hashes, &file), has_fine_times.then_some([7; 32]));

        let modified = file.metadata().unwrap().modified().unwrap();
        until_noticed(&file, || {
            file.write_all_at(b"new", 0).and_then(|()| file.set_modified(modified)).unwrap()
        });
        assert_eq!(known(&hashes, &file), None);
    }

    #[test]
    fn file_that_is_young_or_changes_during_the_read_is_not_remembered() {
        let hashes = FileHashes::in_memory();
        let file = tempfile::tempfile().unwrap();

        let lookup = hashes.look_up(&file, HashKind::Root).unwrap();
        FileLookup { shows_changes: false, ..lookup }.remember([7; 32], &file.metadata().unwrap());
        assert_eq!(known(&hashes, &file), None);

        let lookup = FileLookup { shows_changes: true, ..hashes.look_up(&file, HashKind::Root).unwrap() };
        file.write_all_at(b"new", 0).unwrap();
        lookup.remember([7; 32], &file.metadata().unwrap());
        assert_eq!(hashes.read_slot(&file.metadata().unwrap(), HashKind::Root), Slot::default());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn tmpfs_is_not_trusted() {
        let file = rustix::fs::memfd_create("input", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        assert!(!keeps_change_times(&file.into()));
    }

    #[test]
    fn refresh_replaces_a_stale_hash_and_leaves_the_other_kind() {
        let hashes = FileHashes::in_memory();
        let file = tempfile::tempfile().unwrap();
        remember(&hashes, &file);

        let refreshing = hashes.refreshing();
        for (kind, hash) in [(HashKind::Root, [8; 32]), (HashKind::Plain, [9; 32])] {
            let lookup = FileLookup { shows_changes: true, ..refreshing.look_up(&file, kind).unwrap() };
            assert_eq!(lookup.hash, None);
            lookup.remember(hash, &file.metadata().unwrap());
        }
        assert_eq!(known(&hashes, &file), Some([8; 32]));
    }
}
