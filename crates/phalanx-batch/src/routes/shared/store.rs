//! The *store*: a hidden directory that holds the outputs of an in-place batch. A session gives these files their final
//! names in the output directory, and the later steps of a pipeline read them as inputs.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use phalanx_base::Entropy;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, Content, FileId, Launcher, UnixUser};
use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, accessat};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::markers::{MarkerState, SeenMarkers};
use super::syncer::Syncer;
use super::user::UserGuard;
use crate::model::in_place::InPlace;
use crate::output::{
    FileHashes, HASH_BYTES, LocalOutputs, WholeFile, as_path, check_hash, check_path, create_file,
    create_private, edited_output, hash_of, id_of,
};
use crate::routes::Problem;

/// The state that all stores of a worker share.
#[derive(Clone)]
pub(super) struct StoreContext {
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) markers: SeenMarkers,
    /// The hashes of the inputs and results that this worker has read for cached batches.
    pub(super) hashes: Arc<FileHashes>,
    /// Whether the batches end with this process, so that nothing needs a store's names after a power cut.
    pub(super) is_scratch: bool,
    /// A permit for each output that stays open until its group is synced.
    pub(super) open_outputs: Arc<Semaphore>,
}

/// The store of one batch or pipeline. Its methods perform blocking I/O.
pub(crate) struct SharedStore {
    pub(super) settings: InPlace,
    pub(super) path: PathBuf,
    pub(super) context: StoreContext,
    pub(super) syncer: Syncer,
    user: Option<UnixUser>,
    /// Whether the directory entries of the store and of the marker have been synced.
    is_durable: AtomicBool,
}

/// An output that has a temporary name in the store, because its bytes are not durable yet.
pub(super) struct NewFile {
    file: File,
    temporary: FileId,
    id: FileId,
    permit: Option<OwnedSemaphorePermit>,
}

impl NewFile {
    /// Returns whether the worker can spare the file's descriptor until a group is synced.
    pub(super) fn may_stay_open(&self) -> bool {
        self.permit.is_some()
    }

    /// Makes the kernel begin to write the file, so that the first sync of a group covers all its files.
    pub(super) fn start_writeback(&self) {
        // The sync reports any error. Dirty pages stay in the cache despite this advice.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }
}

fn check_writable(path: &Path) -> io::Result<()> {
    Ok(accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS)?)
}

pub(super) fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl SharedStore {
    /// Opens the store, or returns the reason why this worker cannot use the batch's output directory.
    ///
    /// This succeeds if the marker is known to be deleted. The worker then accepts the batch, so that its items fail with
    /// that reason instead of waiting for another worker.
    pub(super) fn open(
        settings: InPlace,
        group: BatchId,
        launcher: &dyn Launcher,
        context: StoreContext,
    ) -> Result<Self, String> {
        let user = launcher.check_output_directory(settings.path())?;
        let path = settings.marker_path().join(group.to_string());
        let syncer = Syncer::default();
        let store = Self { settings, path, context, syncer, user, is_durable: false.into() };
        let _guard = store.as_user().map_err(|error| store.explain(&error))?;

        // The worker's rules on output directories apply to the canonical path. Check that path too, because a symbolic
        // link may resolve differently on this machine than on the submitter's.
        for path in [store.settings.path()].into_iter().chain(store.settings.side_path()) {
            launcher.check_output_directory(&path.canonicalize().unwrap_or_else(|_| path.to_owned()))?;
        }
        match store.check_marker() {
            Ok(()) => {}
            Err(Problem::MarkerDeleted) => return Ok(store),
            Err(Problem::Temporary(reason)) => return Err(reason),
        }

        let entries = fs::read_dir(store.settings.marker_path()).map_err(|error| store.explain(&error))?;
        for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir())) {
            store.check_owner(&entry.path())?;
        }
        Ok(store)
    }

    pub(super) fn as_user(&self) -> io::Result<UserGuard> {
        UserGuard::enter(self.user.as_ref())
    }

    pub(super) fn explain(&self, error: &io::Error) -> String {
        format!("the worker cannot write to {:?}: {error}", self.settings.path())
    }

    /// Checks that the worker sees the marker directory that the submitter has created, and can write to it.
    pub(super) fn check_marker(&self) -> Result<(), Problem> {
        let marker = self.settings.marker_path();
        let reason = match self.context.markers.inspect(&marker) {
            // The output directory may have been deleted without its side directory.
            Ok(MarkerState::Present) if !self.settings.path().exists() => return Err(Problem::MarkerDeleted),
            Ok(MarkerState::Present) => match check_writable(&marker).and(self.check_output()) {
                Ok(()) => return Ok(()),
                Err(error) => format!("{}; give the workers' user write access", self.explain(&error)),
            },
            Ok(MarkerState::Deleted) => return Err(Problem::MarkerDeleted),
            Ok(MarkerState::Unseen) => format!(
                "the worker does not see {marker:?}, which the submitter has created: mount the same file system at \
                 that path, or submit the batch again if the directory was deleted"
            ),
            Err(error) => self.explain(&error),
        };
        Err(reason.into())
    }

    /// Checks the output directory if the marker is not in it, and so does not show whether it is writable.
    fn check_output(&self) -> io::Result<()> {
        if self.settings.side_directory.is_some() { check_writable(self.settings.path()) } else { Ok(()) }
    }

    /// Shows the submitter who will own the results. This is only a note, so errors are ignored.
    pub(super) fn announce_owner(&self) {
        let _ = self.as_user().and_then(|_guard| File::create_new(self.settings.owner_path()));
    }

    /// Checks that the worker can still write to the store. Creates the store if it does not exist.
    pub(super) fn check(&self) -> Result<(), Problem> {
        if check_writable(&self.path).is_ok() {
            return Ok(());
        }

        self.check_marker()?;
        create_private(&self.path).map_err(|error| self.explain(&error))?;
        Ok(self.check_owner(&self.path)?)
    }

    /// Fails if the directory `store` denies write access. Only its owner can access a store, so this means that a worker
    /// with another user ID has created it.
    fn check_owner(&self, store: &Path) -> Result<(), String> {
        match check_writable(store) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(format!(
                "the batch's files in {:?} belong to another Unix user: run the programs of all workers with the same \
                 user ID",
                self.settings.path()
            )),
            _ => Ok(()),
        }
    }

    fn path_of(&self, id: FileId) -> PathBuf {
        self.path.join(String::from_iter(id.iter().map(|byte| format!("{byte:02x}"))))
    }

    fn random_id(&self) -> FileId {
        let words = [(); 3].map(|()| self.context.entropy.bits64().to_le_bytes());
        std::array::from_fn(|at| words[at / 8][at % 8])
    }

    /// Creates a file with a random name in the store, from `range` of `file` followed by `tail`. Creates the store if it
    /// does not exist.
    pub(super) fn create(
        &self,
        file: Option<&File>,
        range: Range<u64>,
        tail: &[u8],
    ) -> io::Result<(FileId, File)> {
        let id = self.random_id();
        let create = || create_file(&self.path_of(id), file, range.clone(), tail);
        let created = match create() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                create_private(&self.path).and_then(|()| create())
            }
            created => created,
        };
        // After an error, delete the partial file. The disk may be full, and the file would keep it full.
        created.map(|file| (id, file)).inspect_err(|_| _ = fs::remove_file(self.path_of(id)))
    }

    /// Renames the synced file `from` to `to`, the ID of its content. If `to` already exists, it has the same content and
    /// may be in use, so it is kept and `from` is deleted.
    pub(super) fn rename(&self, from: FileId, to: FileId) -> io::Result<()> {
        let [from, to] = [from, to].map(|id| self.path_of(id));
        match fs::hard_link(&from, &to) {
            Err(_) if !to.exists() => fs::rename(from, to),
            _ => fs::remove_file(from),
        }
    }

    /// Adds an output to the store, and returns its handle. The handle is valid once the file is [committed](Self::commit).
    pub(super) fn add(
        &self,
        file: Option<&File>,
        range: Range<u64>,
        tail: &[u8],
    ) -> io::Result<(Content, NewFile)> {
        let len = range.end.saturating_sub(range.start) + tail.len() as u64;
        let is_one_chunk_in_memory = range.is_empty() && tail.len() <= CHUNK_BYTES;
        let (temporary, file) = self.create(file, range, tail)?;

        let mut id = if is_one_chunk_in_memory {
            id_of(blake3::hash(tail).into())
        } else {
            hash_of(&File::open(self.path_of(temporary))?, len)?
        };
        if !self.settings.is_hashed {
            // End the name with random bytes, so that outputs with equal content get separate files. Each of them can
            // then be hard-linked into the output directory.
            id[HASH_BYTES..].copy_from_slice(&temporary[HASH_BYTES..]);
        }
        let permit = self.context.open_outputs.clone().try_acquire_owned().ok();
        Ok((Content::external(len, id), NewFile { file, temporary, id, permit }))
    }

    /// Syncs files, and gives them their names. Those are durable after the next [`sync`](Self::sync).
    pub(super) fn commit(&self, files: &[NewFile]) -> io::Result<()> {
        files.iter().try_for_each(|new| new.file.sync_data())?;

        for NewFile { temporary, id, .. } in files {
            if self.settings.is_hashed {
                self.rename(*temporary, *id)?;
            } else {
                // No other file has this partly random name.
                fs::rename(self.path_of(*temporary), self.path_of(*id))?;
            }
        }
        Ok(())
    }

    /// Syncs the store directory, which makes the entries of the added files durable. The first successful call also
    /// syncs the marker and its parent.
    pub(super) fn sync(&self) -> io::Result<()> {
        if self.context.is_scratch {
            return Ok(());
        }

        let levels = if self.is_durable.load(Ordering::Relaxed) { 1 } else { 3 };
        for directory in self.path.ancestors().take(levels) {
            match File::open(directory)?.sync_all() {
                // Some network file systems cannot sync a directory, and do not need to.
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                synced => synced?,
            }
        }
        self.is_durable.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the file in the store that `content` refers to. Fails if the file is missing or has another size.
    pub(super) fn get(&self, content: &Content) -> io::Result<WholeFile> {
        let id = content.file_id().ok_or(ErrorKind::NotFound)?;
        let file = WholeFile::shared(self.path_of(id), id)?;
        if file.size() == content.size() { Ok(file) } else { Err(edited_output()) }
    }

    /// Copies a file from the store into the empty file `target`, and verifies the hash of the copy.
    pub(super) fn copy_to(&self, content: &Content, target: &File) -> io::Result<()> {
        self.get(content)?.copy_to(target)?;

        // The file may have a hard link in the output directory, through which the user may have edited it.
        let id = content.file_id().ok_or(ErrorKind::NotFound)?;
        check_hash(target, id).inspect_err(|_| self.distrust(content))
    }

    /// Returns the chunk of a file at `offset`. Reading the last chunk also verifies the whole file, and fails if the
    /// file has changed.
    pub(super) fn read(&self, content: &Content, offset: u64) -> io::Result<Vec<u8>> {
        let file = self.get(content)?;
        let chunk = file.read(offset)?;
        if offset + chunk.len() as u64 == content.size() {
            file.verify().inspect_err(|_| self.distrust(content))?;
        }
        Ok(chunk)
    }

    /// Advances the change time of a file that has failed a check, so that no worker or client relies on its known hash.
    fn distrust(&self, content: &Content) {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        if let Some(id) = content.file_id()
            && let Ok(file) = rustix::fs::open(self.path_of(id), flags, Mode::empty()).map(File::from)
            && let Ok(metadata) = file.metadata()
        {
            // The caller reports the failed check in any case.
            let _ = file.set_permissions(metadata.permissions());
        }
    }

    /// Adds existing files from the output directory to the store, so that cached results can refer to them.
    ///
    /// Each entry of `files` is a path relative to the output directory, and the content that is expected there. Returns
    /// for each entry whether the file has that content and is now in the store.
    pub(super) fn adopt(&self, files: &[(Bytes, Content)]) -> Result<Vec<bool>, String> {
        let _guard = self.as_user().map_err(|error| self.explain(&error))?;
        let adopted =
            Vec::from_iter(files.iter().map(|(path, content)| self.adopt_one(path, content).is_ok()));

        if adopted.contains(&true) {
            self.sync().map_err(|error| self.explain(&error))?;
        }
        Ok(adopted)
    }

    fn adopt_one(&self, path: &[u8], content: &Content) -> io::Result<()> {
        check_path(path)?;
        let path = self.settings.path().join(as_path(path));
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(&path, flags, Mode::empty())?);

        let metadata = file.metadata()?;
        let len = content.size();
        let expected = content.file_id().ok_or(ErrorKind::InvalidInput)?;
        if !metadata.is_file()
            || metadata.len() != len
            || id_of(self.context.hashes.root_hash(&file, len)?) != expected
        {
            return Err(edited_output());
        }

        create_private(&self.path)?;
        let link = || fs::hard_link(&path, self.path_of(expected));
        if self.get(content).is_ok() || self.context.hashes.preserve(&file, link).is_ok() {
            return Ok(());
        }
        let (id, copy) = self.create(Some(&file), 0..len, &[])?;
        copy.sync_data()?;
        self.rename(id, expected)
    }

    /// Removes the store's links to results, so that their known hashes stay valid. The caller deletes what an error leaves.
    fn unlink_results(&self) {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        for path in fs::read_dir(&self.path).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if let Ok(file) = rustix::fs::open(&path, flags, Mode::empty()) {
                let _ = self.context.hashes.preserve(&file.into(), || fs::remove_file(&path));
            }
        }
    }

    /// Deletes the store, and then the marker if `removes_marker` is set.
    pub(super) fn remove(&self, removes_marker: bool) -> Result<(), String> {
        let remove = || {
            let _guard = self.as_user()?;
            if self.settings.is_hashed {
                self.unlink_results();
            }
            remove_tree(&self.path)?;
            if removes_marker { remove_tree(&self.settings.marker_path()) } else { Ok(()) }
        };
        remove().map_err(|error| self.explain(&error))
    }
}

impl LocalOutputs for SharedStore {
    fn find(&self, content: &Content) -> Option<Arc<WholeFile>> {
        self.get(content).ok().map(Arc::new)
    }
}
