//! Copies uploads and inputs into a slot's directory, and collects the files below `out/`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::{AttemptFiles, CHUNK_BYTES, Content, ItemFailure, ItemRun, Keeping, TreeEntry};

use super::directory::{Directory, Owner, as_path};
use super::site::Site;
use crate::items::stage::{Stager, size};
use crate::items::{
    Collected, Invocation, Output, OutputLinks, Outputs, Scope, Source, Spool, Template, blocking,
    disk_failure, is_incidental, not_a_file, read_inputs, staging_time,
};

/// The number of outputs that are opened by the thread that lists them, which saves a change of threads for each.
const EAGER_FILES_MAX: usize = 8;

/// The size of a list of about 20,000 inputs. The supervisor needs memory for each file that stays in its slot.
const LASTING_LIST_BYTES_MAX: u64 = 1 << 20;

/// Whether the worker's umask makes every new file private, so that a file's mode does not show the program's intent.
static HAS_PRIVATE_UMASK: LazyLock<bool> = LazyLock::new(|| {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let umask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    umask
        .and_then(|text| u32::from_str_radix(text.trim(), 8).ok())
        .is_some_and(|umask| umask & 0o066 == 0o066)
});

pub(super) async fn create(
    site: &Site,
    path: &[u8],
    is_executable: bool,
    owner: Owner,
) -> Result<File, ItemFailure> {
    let (directory, path) = (site.directory.clone(), as_path(path).to_owned());
    blocking(move || directory.create(&path, is_executable, owner)).await
}

pub(super) async fn append(mut file: File, piece: Bytes) -> Result<File, ItemFailure> {
    blocking(move || file.write_all(&piece).map(|()| file)).await
}

/// Fails if `bytes` exceed the size of the disk, so that the item does not wait for free space.
pub(super) fn check_capacity(site: &Site, bytes: u64) -> Result<(), ItemFailure> {
    if bytes <= CHUNK_BYTES as u64 {
        Ok(())
    } else {
        site.directory.check_capacity(bytes).map_err(disk_failure)
    }
}

fn stager(site: &Site, source: Source) -> Stager {
    Stager { source, directory: site.directory.clone(), owner: site.owner, newest: staging_time() }
}

/// Gives a slot its own copy of the uploads, and its links to the shared files.
pub(super) async fn stage_uploads(
    site: &Site,
    template: &Template,
    run: &ItemRun,
) -> Result<(), ItemFailure> {
    let uploads = template.uploads(run).await?;
    check_capacity(site, uploads.iter().map(size).fold(0, u64::saturating_add))?;
    write_uploads(site, template.source(run, Scope::Uploads), uploads).await?;
    let Some(share) = &site.share else { return Ok(()) };
    share.link(&site.directory, site.owner).await
}

/// Replaces the uploads and the step's inputs that the supervisor has removed because an item changed them.
pub(super) async fn restore_uploads(
    site: &Site,
    template: &Template,
    run: &ItemRun,
) -> Result<(), ItemFailure> {
    let directory = site.directory.clone();
    let list = move || {
        let mut present = SortedSet::new();
        directory.walk(&mut |_, path, _| Ok(present.insert(path.as_os_str().as_bytes().to_vec())))?;
        Ok(present)
    };
    let present = blocking(list).await?;

    let mut missing =
        Vec::from_iter(template.known_uploads().iter().cloned().chain([TreeEntry::Directory("in".into())]));
    missing.retain(|entry| !present.contains(&**entry.path()));
    write_uploads(site, template.source(run, Scope::Uploads), &missing).await?;

    if site.inputs.is_some() {
        // The size was checked when the slot started.
        stage_step_inputs(site, template, run, u64::MAX, present).await?;
    }
    Ok(())
}

async fn write_uploads(site: &Site, source: Source, entries: &[TreeEntry]) -> Result<(), ItemFailure> {
    let newest = site.share.as_ref().map_or(site.staged_at, |share| share.newest);
    Stager { newest, ..stager(site, source) }
        .stage(stream::iter(entries.iter().cloned().map(Ok)).boxed())
        .await
}

/// Writes an item's input file, and creates the directories of its output paths.
pub(super) async fn stage_input(
    site: &Site,
    template: &Template,
    invocation: &Invocation,
    run: &ItemRun,
) -> Result<(), ItemFailure> {
    let entries = invocation.entries();
    if entries.is_empty() {
        return Ok(());
    }
    check_capacity(site, entries.iter().map(size).sum())?;
    let mut stager = stager(site, template.source(run, Scope::Item));
    stager.newest = run.item.modified().unwrap_or(stager.newest);
    Box::pin(stager.stage(stream::iter(entries).map(Ok).boxed())).await
}

/// Returns the list of a step's inputs, if a slot can keep them for all its items.
pub(super) fn lasting_inputs(run: &ItemRun) -> Option<&Content> {
    run.inputs.as_ref().filter(|list| list.size() <= LASTING_LIST_BYTES_MAX)
}

/// Writes the files of the steps that the item's step waits for, except for the `present` ones.
pub(super) async fn stage_step_inputs(
    site: &Site,
    template: &Template,
    run: &ItemRun,
    bytes_max: u64,
    present: SortedSet<Vec<u8>>,
) -> Result<(), ItemFailure> {
    let (list, mut bytes) = (template.source(run, Scope::Inputs), 0);
    let inputs = read_inputs(run, &list, bytes_max).map(move |entry| {
        bytes += entry.as_ref().map_or(0, size);
        check_capacity(site, bytes).and(entry)
    });
    let missing = inputs.try_filter(move |entry| std::future::ready(!present.contains(&**entry.path())));

    let newest = if site.inputs.is_some() { site.staged_at } else { staging_time() };
    Stager { newest, ..stager(site, template.source(run, Scope::Inputs)) }.stage(missing.boxed()).await
}

/// Returns a file that a pooled process has created in its directory.
pub(super) async fn leftover(site: &Site, template: &Template) -> Option<String> {
    let (directory, uploads) = (site.directory.clone(), template.known_uploads());
    let shared = site.shared_paths();
    let search = move || {
        let (mut found, uploads) = (None, uploads.iter().map(|it| &**it.path()).collect::<SortedSet<_>>());
        directory.walk(&mut |_, path, metadata| {
            let bytes = path.as_os_str().as_bytes();
            if shared.cover(path) {
                return Ok(false);
            } else if metadata.is_file() && !is_incidental(bytes) && !uploads.contains(bytes) {
                found = Some(path.to_string_lossy().into_owned());
            }
            Ok(found.is_none() && !is_incidental(bytes))
        })?;
        Ok(found)
    };
    blocking(search).await.ok()?
}

/// An output file that a local run has taken over, or whose bytes are still to be stored.
enum Opened {
    Kept(Content),
    Bytes(Spool),
}

#[derive(Default)]
struct Location {
    opened: Option<Box<Opened>>,
    /// The path of the regular file, if symbolic links give it several names.
    link_target: Option<Bytes>,
}

/// Opens an output. A small one is read and closed, because thousands are stored at a time. Blocks.
fn open(
    out: &Directory,
    output: &Output<Location>,
    owner: Owner,
    linker: Option<&dyn AttemptFiles>,
) -> io::Result<Opened> {
    let path = output.location.link_target.as_ref().unwrap_or(&output.path);
    let mut file = out.read(as_path(path), owner)?;
    let len = output.len;

    if let Some(files) = linker
        && let Some(content) = files.keep(Some(&file), 0..len, &[])?
    {
        return Ok(Opened::Kept(content));
    } else if len > CHUNK_BYTES as u64 {
        return Ok(Opened::Bytes(Spool::from_file(file, len)));
    }
    let mut bytes = vec![0; len as usize];
    file.read_exact(&mut bytes).map(|()| Opened::Bytes(Spool::from_bytes(bytes)))
}

/// Lists the files in `out`, also under the names that links give them. A special file fails the item. Blocks.
fn list(out: &Directory, bytes_max: u64) -> Result<Outputs<Location>, ItemFailure> {
    let mut outputs = Outputs::new(bytes_max);
    let mut links = OutputLinks::default();
    let mut added = Ok(());

    let walked = out.walk(&mut |parent, path, metadata| {
        let bytes = path.as_os_str().as_bytes();
        added = if metadata.is_file() {
            outputs.add(Output {
                path: Bytes::copy_from_slice(bytes),
                mode: metadata.mode(),
                len: metadata.len(),
                modified: (metadata.mtime(), metadata.mtime_nsec()),
                location: Location::default(),
            })
        } else if metadata.is_dir() {
            outputs.note_mode(path, metadata.mode());
            links.add_directory(path)
        } else if metadata.is_symlink() {
            links.add_link(path, fs::read_link(parent.entry(path.file_name().unwrap_or_default()))?)
        } else {
            Err(not_a_file(&[b"out/", bytes].concat()))
        };
        if added.is_ok() { Ok(true) } else { Err(io::Error::from(ErrorKind::QuotaExceeded)) }
    });
    added.and(walked.map_err(disk_failure))?;

    links.expand(outputs, |target| {
        target.location.link_target = Some(target.path.clone());
        Location { opened: None, link_target: Some(target.path.clone()) }
    })
}

/// The files below `out/`.
pub(super) struct Listed {
    out: Arc<Directory>,
    owner: Owner,
    outputs: Outputs<Location>,
}

impl Listed {
    pub(super) async fn read(site: &Site, run: &ItemRun, bytes_max: u64) -> Result<Self, ItemFailure> {
        Self::read_below(site, "out", run, bytes_max).await
    }

    /// Lists another directory of the slot in place of `out/`.
    pub(super) async fn read_below(
        site: &Site,
        path: &'static str,
        run: &ItemRun,
        bytes_max: u64,
    ) -> Result<Self, ItemFailure> {
        let directory = site.directory.clone();
        let owner = site.owner;
        let linker = run.keeper(Keeping::Linked);
        let prepare = move || {
            let out = directory.descend(path.as_ref(), None)?;
            let mut outputs = list(&out, bytes_max);
            for output in outputs.iter_mut().flat_map(|outputs| &mut outputs.files).take(EAGER_FILES_MAX) {
                output.location.opened = Some(Box::new(open(&out, output, owner, linker.as_deref())?));
            }
            Ok((Arc::new(out), outputs))
        };
        let (out, outputs) = blocking(prepare).await?;
        Ok(Self { out, owner, outputs: outputs? })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.outputs.files.iter().map(|file| file.len).sum()
    }

    /// Returns whether the files can still be stored after they have been removed from `out/`.
    pub(super) fn is_detached(&self, run: &ItemRun) -> bool {
        // A large file needs its name to get another one, in the cache or on a shared file system.
        let is_linked = run.caches_outputs || run.keeping() == Keeping::Synced;
        let needs_name = |file: &Output<Location>| is_linked && file.len > CHUNK_BYTES as u64;
        self.outputs.files.iter().all(|file| file.location.opened.is_some() && !needs_name(file))
    }

    /// Gives the files to a `syncer`, or else stores them, and moves the large ones into the cache.
    pub(super) async fn store(
        self,
        template: &Template,
        run: &ItemRun,
        syncer: Option<&Arc<dyn AttemptFiles>>,
    ) -> Result<Collected, ItemFailure> {
        let Self { ref out, owner, outputs } = self;
        let source = &template.source(run, Scope::Item);
        let save = move |mut output: Output<Location>| async move {
            let path = output.path.clone();
            let directory = out.clone();
            let linker = run.keeper(Keeping::Linked);
            // A file with several names must stay in place, because it is read once for each.
            let is_movable = output.location.link_target.is_none();

            let opened = match output.location.opened.take() {
                Some(opened) => *opened,
                None => source.blocking(move || open(&directory, &output, owner, linker.as_deref())).await?,
            };
            if let (Opened::Bytes(spool), Some(files)) = (&opened, syncer)
                && let Some(content) = source.blocking(spool.keep(&(0..spool.len()), files.clone())).await?
            {
                return Ok(content);
            }
            let content = match opened {
                Opened::Kept(content) => content,
                Opened::Bytes(spool) => spool.store(0..spool.len(), run).await?,
            };
            if run.caches_outputs && is_movable {
                source.adopt(&content, out, as_path(&path)).await;
            }
            Ok(content)
        };
        let mut collected = outputs.store(&*run.store, move |output| save(output).boxed()).await?;

        if !collected.attributes.empty_directories.is_empty() {
            collected.omit_prepared(&template.expand(run, b"")?.directories);
        }
        if run.inheritance.umask && *HAS_PRIVATE_UMASK {
            collected.attributes.private_files.clear();
        }
        Ok(collected)
    }
}
