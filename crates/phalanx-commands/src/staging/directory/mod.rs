//! Writes the files of items below an output directory. Workers choose the names, so they are not trusted.

mod earlier_files;
mod manifest;

use std::cell::{Cell, OnceCell, RefCell};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use phalanx_base::Entropy;
use phalanx_base::sorted::{Entry, SortedMap, SortedSet};
use phalanx_batch::BatchError;
use phalanx_batch::internal::ItemResult;
use phalanx_jobs::items::{ChunkStore, Content, ContentError, NamedFile, file_name_key};
use phalanx_transport::SystemEntropy;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, RawMode, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

use self::manifest::Manifest;
use super::content::{Discard, store_file};
use super::uploads::as_path;
use crate::error::{invalid, storage_error};

/// The subdirectory that keeps the files that results have replaced.
pub const REPLACED: &str = ".replaced";

/// The subdirectory that keeps the files of a pipeline's earlier steps.
pub const STEPS: &str = ".steps";

/// The empty directory in [`STEPS`] that distinguishes it from a user's own directory of that name.
pub const STEPS_MARKER: &str = ".phalanx";

/// Returns whether a file or directory is one that a run has kept beside its results. Inputs and uploads skip those.
pub(super) fn is_kept_aside(path: &Path) -> bool {
    path.ends_with(REPLACED)
        || path.ends_with(manifest::NAME)
        || path.ends_with(STEPS) && path.join(STEPS_MARKER).is_dir()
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

/// Returns whether [`Directory::save`] has failed only because of the file's name.
pub(crate) fn has_unusable_name(error: &io::Error) -> bool {
    is_name_taken(error) || error.kind() == io::ErrorKind::InvalidFilename
}

/// An item's index, and one of its outputs.
pub type Listed = (u64, Result<Output, ContentError>);

/// A path that an item has left below its `{outdir}`.
pub enum Output {
    File(NamedFile, FileAttributes),
    EmptyDirectory(Bytes),
}

/// The metadata that a saved file gets.
#[derive(Clone, Copy, Default)]
pub struct FileAttributes {
    modified: Option<SystemTime>,
    /// Whether only the owner may access the file.
    is_private: bool,
}

/// The effect of writing a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Written {
    Unchanged,
    Created,
    /// The earlier file, which may be an unchanged result of an earlier run, is now below [`REPLACED`].
    Replaced {
        was_result: bool,
    },
}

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
    /// The keys of the batch's own input files and directories.
    inputs: SortedSet<[u8; 16]>,
    /// The record of the saved results, if the batch keeps one.
    manifest: Option<RefCell<Manifest>>,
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
        let plain = Temporary::create(directory, 0o666)?;
        let executable = Temporary::create(directory, 0o777)?;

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
    /// The replaced files that were unchanged results of earlier runs.
    pub superseded: u64,
    /// The results of earlier runs that this one does not have, and that were moved to [`REPLACED`] too.
    pub obsolete: u64,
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
            inputs: SortedSet::new(),
            manifest: None,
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
        check_path(path)?;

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
        Temporary::create(&self.root, 0o666)?.file.metadata()?.modified()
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

            let outputs = end.read_attributes(store).map(move |attributes| {
                // If the attributes are lost, that is reported, and the files are still saved. Any of them may be private.
                let (private_files, rest) = match attributes {
                    Ok(it) => (
                        Some(it.private_files),
                        it.empty_directories.into_iter().map(Output::EmptyDirectory).map(Ok).collect(),
                    ),
                    Err(error) => (None, vec![Err(error)]),
                };
                let files = end.read_files(store).map_ok(move |(file, age)| {
                    let is_private = private_files.as_ref().is_none_or(|paths| paths.contains(&file.path));
                    Output::File(file, FileAttributes { modified: time(age), is_private })
                });
                files.chain(stream::iter(rest))
            });
            outputs.flatten_stream().map(|output| (*index, output)).boxed_local()
        })
    }

    /// Creates an empty directory of a result. Several items may have the same one.
    pub fn save_directory(&self, path: &[u8]) -> io::Result<()> {
        check_path(path)?;
        self.clear_way(path, FileType::Directory)?;
        self.note_device(self.descend(path, enter)?.into())?;
        self.record(path, false)
    }

    /// Saves a file, and returns whether it was already there. The file appears only once it is complete and verified.
    pub async fn save(
        &self,
        index: u64,
        file: &NamedFile,
        attributes: FileAttributes,
        store: &dyn ChunkStore,
    ) -> io::Result<bool> {
        self.claim(index, &file.path)?;
        self.clear_way(&file.path, FileType::RegularFile)?;
        let written = self.write(file, attributes, store).await?;
        self.record(&file.path, written == Written::Unchanged)?;

        let mut totals = self.totals.get();
        totals.files += 1;
        totals.bytes += file.content.size();
        totals.unchanged += u64::from(written == Written::Unchanged);
        if let Written::Replaced { was_result } = written {
            totals.replaced += 1;
            totals.superseded += u64::from(was_result);
        }
        self.totals.set(totals);
        Ok(written == Written::Unchanged)
    }

    /// Saves a file whose name is taken below [`REPLACED`] instead, and returns its path.
    pub async fn save_aside(
        &self,
        index: u64,
        file: &NamedFile,
        attributes: FileAttributes,
        store: &dyn ChunkStore,
    ) -> io::Result<PathBuf> {
        check_path(&file.path)?;
        let path = [format!("{REPLACED}/item-{}/", index + 1).as_bytes(), &file.path].concat();
        let file = NamedFile { path: path.into(), ..file.clone() };
        self.write(&file, attributes, store).await?;
        Ok(self.path.join(as_path(&file.path)))
    }

    async fn write(
        &self,
        file: &NamedFile,
        attributes: FileAttributes,
        store: &dyn ChunkStore,
    ) -> io::Result<Written> {
        let (directory, name) = split_path(&file.path);
        let parent = || self.descend(directory, enter);

        // A file that is already there needs the sync too, because a killed run may have written it.
        self.note_device(parent()?.into())?;
        let local = self.local_files.as_ref().and_then(|files| files.find(&file.content));
        if is_present(self.file_system, &parent()?, name, file, local.as_deref(), attributes)
            .await
            .unwrap_or(false)
        {
            return Ok(Written::Unchanged);
        }
        if self.is_input(&file.path) && file_type(&parent()?, name)?.is_some() {
            let message = "it would replace an input of the batch; use another output directory";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }

        // Thousands of small files wait for their first chunk, so nothing is open yet.
        let streamed = if local.is_some() { &Content::default() } else { &file.content };
        let mut chunks = streamed.stream(store).peekable();
        std::pin::Pin::new(&mut chunks).peek().await;

        let parent = parent()?;
        let mode = if file.is_executable { 0o777 } else { 0o666 };
        let mut temporary =
            Temporary::create(&parent, if attributes.is_private { mode & 0o700 } else { mode })?;
        if let Some(local) = local {
            local.move_to(&mut temporary.file, &parent, &temporary.name).await?;
        }

        let wrong_size = || io::Error::other("the stored content does not have its recorded size");
        let mut missing = streamed.size();
        while let Some(chunk) = chunks.try_next().await.map_err(io::Error::other)? {
            missing = missing.checked_sub(chunk.len() as u64).ok_or_else(wrong_size)?;
            temporary.file.write_all(&chunk)?;
        }
        if missing > 0 {
            return Err(wrong_size());
        }

        set_time(&temporary.file, attributes.modified);
        let mut written = Written::Created;
        if file_type(&parent, name)?.is_some_and(|kind| kind != FileType::Directory) {
            written = Written::Replaced { was_result: self.is_unchanged_result(&file.path) };
            self.set_aside(&file.path)?;
        }
        renameat(&parent, &temporary.name, &parent, name)?;
        Ok(written)
    }

    /// Opens a subdirectory by applying `open` to each component of its path, which may be empty.
    fn descend(&self, path: &[u8], open: fn(&OwnedFd, &[u8]) -> io::Result<OwnedFd>) -> io::Result<OwnedFd> {
        let mut names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        names.try_fold(self.root.try_clone()?, |parent, name| open(&parent, name))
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
        self.save_manifest()?;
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
}

fn check_path(path: &[u8]) -> io::Result<()> {
    if path.contains(&0) || path.split(|byte| *byte == b'/').any(|name| matches!(name, b"" | b"." | b"..")) {
        return Err(io::Error::other("the name is not a path below the output directory"));
    }
    if path == manifest::NAME.as_bytes() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidFilename,
            "the name is reserved for the record of the results",
        ));
    }
    Ok(())
}

/// Splits a relative path into its directory, which may be empty, and its last component.
fn split_path(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter()
        .rposition(|byte| *byte == b'/')
        .map_or((b"", path), |slash| (&path[..slash], &path[slash + 1..]))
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
    open_directory(parent, name)
}

/// Opens a subdirectory, which must not be a link.
fn open_directory(parent: &OwnedFd, name: &[u8]) -> io::Result<OwnedFd> {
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

/// Returns whether a file has the expected content, and if so, sets its attributes. Never waits for a small file.
async fn is_present(
    file_system: FileSystem,
    parent: &OwnedFd,
    name: &[u8],
    expected: &NamedFile,
    local: Option<&dyn LocalOutput>,
    attributes: FileAttributes,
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

    if is_equal {
        set_time(&file, attributes.modified);
        if attributes.is_private && file_system.stores_executable_bit {
            file.set_permissions(fs::Permissions::from_mode(metadata.mode() & 0o700))?;
        }
    }
    Ok(is_equal)
}

/// A file that is deleted on drop, unless it has been renamed.
struct Temporary<'a> {
    parent: &'a OwnedFd,
    name: String,
    file: File,
}

impl<'a> Temporary<'a> {
    fn create(parent: &'a OwnedFd, mode: RawMode) -> io::Result<Self> {
        let name = format!(".phalanx-{:016x}.part", SystemEntropy::new().bits64());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(parent, &name, flags, Mode::from_raw_mode(mode))?;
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
        directory
            .save(index, &file, FileAttributes::default(), &Discard)
            .await
            .map(drop)
            .map_err(|error| error.to_string())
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
            assert!(
                directory.save(0, &stored(len), FileAttributes::default(), &OneChunk(chunk)).await.is_err()
            );
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        }
        fs::write(root.path().join("a"), [9; 2_000]).unwrap();
        directory.save(0, &stored(2_000), FileAttributes::default(), &OneChunk(BYTES)).await.unwrap();
        directory.save(0, &stored(2_000), FileAttributes::default(), &Discard).await.unwrap();
        assert_eq!(fs::read(root.path().join("a")).unwrap(), BYTES);
        assert_eq!(
            directory.totals.get(),
            Totals { files: 2, bytes: 4_000, unchanged: 1, replaced: 1, ..Totals::default() }
        );
    }
}
