//! Writes the files of items below an output directory. Workers choose the names, so they are not trusted.

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use phalanx_base::Entropy;
use phalanx_base::sorted::{Entry, SortedMap};
use phalanx_batch::BatchError;
use phalanx_batch::internal::ItemResult;
use phalanx_jobs::items::{ChunkStore, Content, ContentError, NamedFile, file_name_key};
use phalanx_transport::SystemEntropy;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

use super::content::{Discard, store_file};
use crate::error::{invalid, storage_error};

/// The subdirectory that keeps the files that results have replaced.
pub const REPLACED: &str = ".replaced";

/// The subdirectory that keeps the files of a pipeline's earlier steps.
pub const STEPS: &str = ".steps";

/// The empty directory in [`STEPS`] that distinguishes it from a user's own directory of that name.
pub const STEPS_MARKER: &str = ".phalanx";

/// Returns whether a directory holds files that a run has kept beside its results. Inputs and uploads skip those.
pub(super) fn is_kept_aside(directory: &Path) -> bool {
    directory.ends_with(REPLACED) || directory.ends_with(STEPS) && directory.join(STEPS_MARKER).is_dir()
}

/// Compares two canonical paths. On Linux, those keep the user's spelling even if the file system ignores case.
pub fn is_same_directory(one: &Path, other: &Path) -> bool {
    let [key, other_key] = [one, other].map(|path| file_name_key(path.as_os_str().as_encoded_bytes(), true));
    if key != other_key {
        return false;
    }

    // A directory lists only one spelling of each entry.
    let is_listed = |path: &Path| match path.parent().map(fs::read_dir) {
        Some(Ok(entries)) => entries.flatten().any(|entry| entry.path() == path),
        _ => true,
    };
    let mut levels = one.ancestors().zip(other.ancestors());
    levels.all(|(one, other)| one.file_name() == other.file_name() || !is_listed(one) || !is_listed(other))
}

/// Refuses to save a step below `out` if its subdirectory there contains one of the pipeline's `inputs`.
pub fn check_step_output(inputs: &[PathBuf], step: &str, out: &Path) -> Result<(), BatchError> {
    let path = out.join(step);
    let Ok(real) = path.canonicalize() else { return Ok(()) };
    if inputs.iter().flat_map(|input| input.ancestors()).any(|above| is_same_directory(above, &real)) {
        return Err(invalid(format!(
            "the results of step {step} would replace the inputs in {}: use another output directory, or rename the step",
            path.display()
        )));
    }
    Ok(())
}

/// Refuses a URL, which would otherwise name a local directory such as `s3:`.
pub fn refuse_url(path: &Path) -> Result<(), BatchError> {
    let text = path.to_string_lossy();
    let is_scheme =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    match text.split_once("://") {
        // The rest of the URL may contain a password.
        Some((scheme, _)) if is_scheme(scheme) => Err(invalid(format!(
            "{scheme}://… is a URL, but only a local path works here: transfer the files with another tool, or \
             write ./{scheme}:/… for a local directory of that name"
        ))),
        _ => Ok(()),
    }
}

/// Returns whether [`Directory::save`] has failed because another file or directory has the name.
pub fn is_name_taken(error: &io::Error) -> bool {
    use io::ErrorKind::{AlreadyExists, IsADirectory, NotADirectory};
    matches!(error.kind(), AlreadyExists | IsADirectory | NotADirectory)
}

/// An item's index, and one of its files with the modification time to set.
pub type Listed = (u64, Result<(NamedFile, Option<SystemTime>), ContentError>);

/// The outputs of a local run, which are already files on this machine.
pub trait LocalOutputs {
    fn find(&self, content: &Content) -> Option<Arc<dyn LocalOutput>>;
}

/// One of the [`LocalOutputs`].
pub trait LocalOutput {
    fn has_content_of<'a>(&'a self, other: &'a File) -> LocalBoxFuture<'a, io::Result<bool>>;

    /// Fills or replaces `target`, which is the new and empty file `name` in `parent`.
    fn move_to<'a>(
        self: Arc<Self>,
        target: &'a mut File,
        parent: &'a OwnedFd,
        name: &'a str,
    ) -> LocalBoxFuture<'a, io::Result<()>>;
}

/// An output directory, and the totals of the files that were saved in it. Call [`sync`](Self::sync) before reporting
/// that they are saved.
pub struct Directory {
    path: PathBuf,
    root: OwnedFd,
    local_files: Option<Arc<dyn LocalOutputs>>,
    file_system: FileSystem,
    /// The item to which each path belongs. Paths are hashed, because there may be millions.
    owners: RefCell<SortedMap<[u8; 16], Owner>>,
    /// A directory on each device that has received files since the last sync. A subdirectory may be a mount point.
    unsynced: RefCell<SortedMap<u64, File>>,
    pub totals: Cell<Totals>,
}

/// The ways in which file systems such as APFS and exFAT differ from a worker's.
#[derive(Clone, Copy)]
struct FileSystem {
    ignores_case: bool,
    stores_executable_bit: bool,
}

impl FileSystem {
    fn probe(directory: &OwnedFd) -> io::Result<Self> {
        let plain = Temporary::create(directory, false)?;
        let executable = Temporary::create(directory, true)?;

        Ok(Self {
            ignores_case: file_type(directory, plain.name.to_uppercase().as_bytes())?.is_some(),
            stores_executable_bit: plain.file.metadata()?.mode() != executable.file.metadata()?.mode(),
        })
    }
}

#[derive(Clone, Copy)]
struct Owner {
    index: u64,
    /// A hash of the path as the item has written it.
    spelling: [u8; 8],
}

/// The numbers of saved files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The files that are now in the directory.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The files among them that were already there.
    pub unchanged: u64,
    /// The different files that were moved to [`REPLACED`].
    pub replaced: u64,
}

impl Directory {
    /// Creates the directory if necessary, and checks that it is writable.
    pub fn open(path: &Path) -> Result<Self, BatchError> {
        refuse_url(path)?;
        let open = || -> io::Result<(OwnedFd, FileSystem)> {
            fs::create_dir_all(path)?;
            let root = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
            let file_system = FileSystem::probe(&root)?;
            Ok((root, file_system))
        };
        let unusable = |error| invalid(format!("cannot write to the directory {}: {error}", path.display()));
        let (root, file_system) = open().map_err(unusable)?;

        Ok(Self {
            path: path.to_owned(),
            root,
            file_system,
            local_files: None,
            owners: RefCell::default(),
            unsynced: RefCell::default(),
            totals: Cell::default(),
        })
    }

    /// Moves the outputs of a local run into the directory, instead of streaming them.
    pub fn with_local_files(self, local_files: Option<Arc<dyn LocalOutputs>>) -> Self {
        Self { local_files, ..self }
    }

    /// Returns whether no item has had a file to save.
    pub fn is_unused(&self) -> bool {
        self.owners.borrow().is_empty()
    }

    /// Returns whether an item has had a file with this relative path.
    pub fn is_result(&self, path: &Path) -> bool {
        self.owners.borrow().contains_key(&self.path_key(path.as_os_str().as_encoded_bytes()))
    }

    /// Returns a key that is equal for all relative paths that may name the same file in this directory.
    pub fn path_key(&self, path: &[u8]) -> [u8; 16] {
        short_hash(&file_name_key(path, self.file_system.ignores_case))
    }

    /// Reserves a path for the item at `index`. Fails if the path is invalid or belongs to another item.
    fn claim(&self, index: u64, path: &[u8]) -> io::Result<()> {
        if path.contains(&0)
            || path.split(|byte| *byte == b'/').any(|name| matches!(name, b"" | b"." | b".."))
        {
            return Err(io::Error::other("the name is not a path below the output directory"));
        }

        let spelling = short_hash(path);
        let owner = *self.owners.borrow_mut().entry(self.path_key(path)).or_insert(Owner { index, spelling });
        let conflict = if owner.spelling != spelling {
            "another result's path differs only in case or in the encoding of accents, which this file system may \
             ignore; use a case-sensitive file system"
                .to_owned()
        } else if owner.index != index {
            format!(
                "item {} has a file of the same name; use {{out}} or {{#}} to make names unique",
                owner.index + 1
            )
        } else {
            return Ok(());
        };

        // Saving the items separately does not resolve a conflict within one item.
        let kind =
            if owner.index == index { io::ErrorKind::InvalidFilename } else { io::ErrorKind::AlreadyExists };
        Err(io::Error::new(kind, conflict))
    }

    /// Returns the current time of the directory's file system.
    fn now(&self) -> io::Result<SystemTime> {
        Temporary::create(&self.root, false)?.file.metadata()?.modified()
    }

    /// Lists the files of some results. Several files of one item keep the order of their modification times.
    pub fn list<'a>(
        &'a self,
        results: &'a [ItemResult],
        store: &'a dyn ChunkStore,
    ) -> impl Stream<Item = Listed> + 'a {
        let now = OnceCell::new();
        stream::iter(results).flat_map(move |ItemResult { index, end, .. }| {
            let is_timed = end.files.len() > 1 || end.tree().is_some();
            let now = is_timed.then(|| *now.get_or_init(|| self.now().ok())).flatten();
            let time = move |age: u32| now?.checked_sub(Duration::from_millis(age.into()));
            end.read_files(store).map(move |file| (*index, file.map(|(file, age)| (file, time(age)))))
        })
    }

    /// Saves a file, and returns whether it was already there. The file appears only once it is complete and verified.
    pub async fn save(
        &self,
        index: u64,
        file: &NamedFile,
        modified: Option<SystemTime>,
        store: &dyn ChunkStore,
    ) -> io::Result<bool> {
        self.claim(index, &file.path)?;
        let mut names = file.path.split(|byte| *byte == b'/');
        let name = names.next_back().unwrap_or_default();
        let parent = || names.clone().try_fold(self.root.try_clone()?, |parent, name| enter(&parent, name));
        // A file that is already there needs the sync too, because a killed run may have written it.
        self.note_device(parent()?.into())?;

        let local = self.local_files.as_ref().and_then(|files| files.find(&file.content));
        let is_unchanged = is_present(self.file_system, &parent()?, name, file, local.as_deref(), modified)
            .await
            .unwrap_or(false);
        if !is_unchanged {
            let streamed = if local.is_some() { &Content::default() } else { &file.content };
            let (mut chunks, mut missing) = (streamed.stream(store).peekable(), streamed.size());
            // Thousands of small files wait here, so nothing is open yet.
            std::pin::Pin::new(&mut chunks).peek().await;
            let parent = parent()?;
            let mut temporary = Temporary::create(&parent, file.is_executable)?;
            if let Some(local) = local {
                local.move_to(&mut temporary.file, &parent, &temporary.name).await?;
            }
            let wrong_size = || io::Error::other("the stored content does not have its recorded size");
            while let Some(chunk) = chunks.try_next().await.map_err(io::Error::other)? {
                missing = missing.checked_sub(chunk.len() as u64).ok_or_else(wrong_size)?;
                temporary.file.write_all(&chunk)?;
            }
            if missing > 0 {
                return Err(wrong_size());
            }
            set_time(&temporary.file, modified);
            self.set_aside(&parent, names, name)?;
            renameat(&parent, &temporary.name, &parent, name)?;
        }
        self.totals.update(|Totals { files, bytes, unchanged, replaced }| Totals {
            replaced,
            files: files + 1,
            bytes: bytes + file.content.size(),
            unchanged: unchanged + u64::from(is_unchanged),
        });
        Ok(is_unchanged)
    }

    /// Must precede the writes, because a sync reports only the errors that follow the opening of its descriptor.
    fn note_device(&self, directory: File) -> io::Result<()> {
        if let Entry::Vacant(entry) = self.unsynced.borrow_mut().entry(directory.metadata()?.dev()) {
            entry.insert(directory);
        }
        Ok(())
    }

    /// Makes the saved files and their names survive a power cut, with one sync for each file system.
    pub async fn sync(&self) -> Result<(), BatchError> {
        let directories = self.unsynced.take();
        let syncing =
            tokio::task::spawn_blocking(move || directories.values().try_for_each(sync_file_system));
        syncing.await.map_err(io::Error::from).flatten().map_err(|error| {
            storage_error(format!(
                "cannot write the files in {} to the disk, so they may be damaged: {error}; check the disk and its \
                 free space, and save them again in a new directory",
                self.path.display()
            ))
        })
    }

    /// Moves the file `name`, if it exists, to the same `directories` below [`REPLACED`]. Earlier files there stay.
    fn set_aside<'a>(
        &self,
        parent: &OwnedFd,
        mut directories: impl Iterator<Item = &'a [u8]>,
        name: &[u8],
    ) -> io::Result<()> {
        if file_type(parent, name)?.is_none_or(|kind| kind == FileType::Directory) {
            return Ok(());
        }
        let top = enter(&self.root, REPLACED.as_bytes())?;
        let target = directories.try_fold(top, |parent, name| enter(&parent, name))?;
        let (mut free, mut version) = (name.to_vec(), 1);
        while file_type(&target, &free)?.is_some() {
            version += 1;
            // A name has at most 255 bytes.
            free = [&name[..name.len().min(240)], format!(".~{version}~").as_bytes()].concat();
        }
        renameat(parent, name, &target, free)?;
        self.totals.update(|totals| Totals { replaced: totals.replaced + 1, ..totals });
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn sync_file_system(directory: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(directory)?)
}

/// Syncs all file systems, because only Linux can select one. On macOS, the second call empties the drive's cache.
#[cfg(not(target_os = "linux"))]
fn sync_file_system(directory: &File) -> io::Result<()> {
    rustix::fs::sync();
    directory.sync_all()
}

fn short_hash<const BYTES: usize>(path: &[u8]) -> [u8; BYTES] {
    let hash = blake3::hash(path);
    std::array::from_fn(|at| hash.as_bytes()[at])
}

fn file_type(parent: &OwnedFd, name: &[u8]) -> io::Result<Option<FileType>> {
    match statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        found => Ok(Some(FileType::from_raw_mode(found?.st_mode))),
    }
}

/// Opens a subdirectory, which is created if necessary and must not be a link.
fn enter(parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
    match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(parent, name, flags, Mode::empty()).map_err(|error| match error {
        Errno::NOTDIR | Errno::LOOP => io::Error::new(
            io::ErrorKind::NotADirectory,
            "a file or a symbolic link is in the place of its directory",
        ),
        error => error.into(),
    })
}

/// Sets a file's modification time, unless its owner or its file system prevents that.
fn set_time(file: &File, modified: Option<SystemTime>) {
    drop(modified.map(|time| file.set_modified(time)));
}

/// Returns whether a file has the expected content, and if so, sets its time. Never waits for a small file.
async fn is_present(
    file_system: FileSystem,
    parent: &OwnedFd,
    name: &[u8],
    expected: &NamedFile,
    local: Option<&dyn LocalOutput>,
    modified: Option<SystemTime>,
) -> io::Result<bool> {
    // Without NONBLOCK, opening a FIFO would wait for a writer.
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(openat(parent, name, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    let is_executable = metadata.permissions().mode() & 0o100 != 0;
    if !metadata.is_file()
        || metadata.len() != expected.content.size()
        || (file_system.stores_executable_bit && is_executable != expected.is_executable)
    {
        return Ok(false);
    }
    let is_equal = if let Content::Inline(expected) = &expected.content {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        *expected == bytes
    } else if let Some(local) = local {
        local.has_content_of(&file).await?
    } else {
        let content = store_file(&Discard, file.try_clone()?, metadata.len()).await?;
        content.spill(&Discard).await.is_ok_and(|content| content == expected.content)
    };
    set_time(&file, modified.filter(|_| is_equal));
    Ok(is_equal)
}

/// A file that is deleted on drop, unless it has been renamed.
struct Temporary<'a> {
    parent: &'a OwnedFd,
    name: String,
    file: File,
}

impl<'a> Temporary<'a> {
    fn create(parent: &'a OwnedFd, is_executable: bool) -> io::Result<Self> {
        let name = format!(".phalanx-{:016x}.part", SystemEntropy::new().bits64());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file =
            openat(parent, &name, flags, Mode::from_raw_mode(if is_executable { 0o777 } else { 0o666 }))?;
        Ok(Self { parent, name, file: file.into() })
    }
}

impl Drop for Temporary<'_> {
    fn drop(&mut self) {
        let _ = unlinkat(self.parent, &self.name, AtFlags::empty());
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use bytes::Bytes;
    use futures_util::future::{BoxFuture, ready};
    use phalanx_jobs::items::ChunkHash;

    use super::*;

    /// Returns the same chunk for every hash.
    struct OneChunk(&'static [u8]);

    impl ChunkStore for OneChunk {
        fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
            Discard.put(chunk)
        }

        fn get(&self, _: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
            Box::pin(ready(Ok(Bytes::from_static(self.0))))
        }
    }

    fn named(path: &str, content: Content) -> NamedFile {
        NamedFile { path: path.to_owned().into(), is_executable: false, content }
    }

    async fn save(directory: &Directory, index: u64, path: &str, text: &'static str) -> Result<(), String> {
        let file = named(path, Content::Inline(text.into()));
        directory.save(index, &file, None, &Discard).await.map(drop).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn nothing_is_written_outside_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let (out, outside) = (root.path().join("out"), root.path().join("outside"));
        let directory = Directory::open(&out).unwrap();
        fs::write(&outside, "kept").unwrap();
        for path in
            ["", "../outside", outside.to_str().unwrap(), "a/../../outside", "a//b", "./a", "a/", "a\0"]
        {
            assert!(
                save(&directory, 0, path, "x").await.unwrap_err().contains("not a path below"),
                "{path:?}"
            );
        }
        symlink("..", out.join("up")).unwrap();
        assert!(save(&directory, 0, "up/outside", "x").await.unwrap_err().contains("symbolic link"));
        symlink(&outside, out.join("link")).unwrap();
        save(&directory, 0, "link", "new").await.unwrap();
        assert_eq!(fs::read_to_string(out.join("link")).unwrap(), "new");
        assert_eq!(fs::read_to_string(&outside).unwrap(), "kept");
        assert!(Directory::open(&outside).is_err());
    }

    #[tokio::test]
    async fn items_cannot_overwrite_each_other() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::open(root.path()).unwrap();
        save(&directory, 0, "a/b", "first").await.unwrap();
        assert!(save(&directory, 1, "a/b", "second").await.unwrap_err().contains("item 1 has a file"));
        assert!(save(&directory, 2, "a", "third").await.is_err());
        assert_eq!(fs::read_to_string(root.path().join("a/b")).unwrap(), "first");
    }

    #[tokio::test]
    async fn every_replaced_file_is_kept() {
        let root = tempfile::tempdir().unwrap();
        for text in ["first", "second", "second", "third"] {
            save(&Directory::open(root.path()).unwrap(), 0, "a/b", text).await.unwrap();
        }
        let read = |path| fs::read_to_string(root.path().join(path)).unwrap_or_default();
        let paths = [".replaced/a/b", ".replaced/a/b.~2~", ".replaced/a/b.~3~", "a/b"];
        assert_eq!(paths.map(read), ["first", "second", "", "third"]);
    }

    #[tokio::test]
    async fn only_verified_files_appear_and_are_not_downloaded_twice() {
        const BYTES: &[u8] = &[7; 2_000];
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::open(root.path()).unwrap();
        let stored = |len| named("a", Content::Stored { len, hash: *blake3::hash(BYTES).as_bytes() });
        for (len, chunk) in [(2_000, &[8; 2_000][..]), (1_999, BYTES), (2_001, BYTES)] {
            assert!(directory.save(0, &stored(len), None, &OneChunk(chunk)).await.is_err());
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        }
        fs::write(root.path().join("a"), [9; 2_000]).unwrap();
        directory.save(0, &stored(2_000), None, &OneChunk(BYTES)).await.unwrap();
        directory.save(0, &stored(2_000), None, &Discard).await.unwrap();
        assert_eq!(fs::read(root.path().join("a")).unwrap(), BYTES);
        assert_eq!(directory.totals.get(), Totals { files: 2, bytes: 4_000, unchanged: 1, replaced: 1 });
    }
}
