//! Turns `--upload` and `--share` into trees, and sends them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use phalanx_base::sorted::SortedMap;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{FileHashes, PAGE_BYTES_MAX, Patterns, Spec, UploadExclusions};
use phalanx_jobs::items::{
    ChunkStore, Command, Content, ContentError, Item, NamedFile, TreeEntry, Uploads, transfer_files,
    write_tree,
};

use super::content::{Discard, send_file, send_or_refer};
use super::known_hashes::known_hashes;
use super::source::SourceOptions;
use super::upload_paths::{Found, Kind, Root, find};
use super::warnings::WarningSink;
use crate::error::{storage_error, transfer_error};
use crate::form::{BatchForm, FormError};
use crate::local_files::LocalFiles;
use crate::text::plural;

/// The total size of the small files that stay inline, so that a batch with a few scripts takes one request.
const INLINE_BYTES_MAX: u64 = 2 << 10;

/// The limits on each upload, and on all, that a local run copies at its start, so that a script can be edited meanwhile.
const SNAPSHOT_FILE_BYTES_MAX: u64 = 1 << 20;
const SNAPSHOT_BYTES_MAX: u64 = 16 << 20;

/// The limits on the size and the number of the scripts that are searched for variables.
const SCRIPT_BYTES_MAX: u64 = 32 << 10;
const SCRIPTS_MAX: usize = 16;

/// The age of the newest shared file, and the limits on the gap between two shared files and on all gaps.
pub const SHARED_AGE_MIN: u32 = 50_000;
const AGE_GAP_MAX: u32 = 10_000;
const AGE_GAPS_MAX: u32 = 10_000_000;

/// The hashed uploads and shared files of a batch or step.
#[derive(Default)]
pub struct UploadPlan {
    /// The entries that each slot gets, and the shared ones.
    pub trees: [Vec<TreeEntry>; 2],
    /// The local files that must be sent as chunks, and their expected contents.
    files: Vec<(PathBuf, Content)>,
    /// The batch's reference to the trees. A single file needs none.
    uploads: Option<Uploads>,
    hashes: Option<Arc<FileHashes>>,
}

impl UploadPlan {
    /// Hashes the uploads of a form, or makes them `local_files`, and adds them to the `spec` of its `command`.
    pub async fn new(
        directory: &Path,
        source: &SourceOptions,
        form: &BatchForm,
        (spec, command): (&mut Spec, &Command),
        local_files: Option<&Arc<LocalFiles>>,
        warnings: &WarningSink,
    ) -> Result<Self, FormError> {
        let mut roots = Vec::new();
        for (key, paths, is_shared) in
            [("upload", &form.local.upload, false), ("share", &form.local.share, true)]
        {
            for path in paths {
                roots
                    .push(Root::new(directory, path, is_shared).map_err(|error| FormError::new(key, error))?);
            }
        }
        let skipped = skipped_directories(directory, source, spec.is_cached() || form.has_edition());
        let excluded =
            Patterns::new(&form.upload_exclusions()).map_err(|it| FormError::new("upload-exclude", it))?;
        let excluded = Arc::new(excluded);
        if !excluded.is_empty() {
            let stored = spec.fields.set(&UploadExclusions(form.upload_exclusions()));
            stored.map_err(|error| FormError::new("upload-exclude", error))?;
        }
        for root in &mut roots {
            root.skipped.clone_from(&skipped);
            root.excluded = excluded.clone();
        }

        let plan = async {
            let output = source.output.as_ref().and_then(|path| path.canonicalize().ok());
            if form.has_edition() && roots.iter().any(|root| Some(&root.canonical) == output.as_ref()) {
                warnings.input("the output directory itself is sent, so a rerun gets this run's results: use a subdirectory for --out")?;
            }

            let found = find(&roots, reserved(command))?;
            warn_of_skipped(&found, warnings)?;
            let mut plan = Self::hash(found, local_files, known_hashes(spec))
                .await
                .map_err(|error| error.to_string())?;
            if !matches!(plan.trees[0][..], [] | [TreeEntry::File(..)]) {
                plan.uploads = Some(plan.write_trees(&Discard).await.map_err(|error| error.0)?);
            }
            plan.attach(spec, command.clone()).map(|()| plan)
        };
        let key = if form.local.upload.is_empty() { "share" } else { "upload" };
        plan.await.map_err(|error| FormError::new(key, error))
    }

    pub async fn hash(
        found: Vec<Found<'_>>,
        local_files: Option<&Arc<LocalFiles>>,
        hashes: Option<&Arc<FileHashes>>,
    ) -> Result<Self, BatchError> {
        let times = found.iter().filter_map(|it| match it.kind {
            Kind::File { modified } => Some((modified, it.root.is_shared)),
            _ => None,
        });
        let mut ages = spaced_ages(&times.collect::<Vec<_>>()).into_iter();
        let mut plan = Self { hashes: hashes.cloned(), ..Self::default() };
        let mut inline_bytes = [0; 2];
        let mut share = None;
        let mut snapshot_bytes = 0;
        for it in found {
            let (path, tree) = (bytes(&it.name), usize::from(it.root.is_shared));
            plan.trees[tree].push(match &it.kind {
                Kind::File { .. } => {
                    let (mut content, is_executable) =
                        send_or_refer(&Discard, local_files, hashes, &it.path()).await?;
                    let mut is_handle = local_files.is_some();
                    let allowance = SNAPSHOT_FILE_BYTES_MAX.min(SNAPSHOT_BYTES_MAX - snapshot_bytes);
                    if is_handle && !it.root.is_shared && content.size() <= allowance {
                        snapshot_bytes += content.size();
                        (content, is_handle) = (send_file(&Discard, hashes, &it.path()).await?.0, false);
                    }
                    inline_bytes[tree] +=
                        if let Content::Inline(bytes) = &content { bytes.len() as u64 } else { 0 };
                    if inline_bytes[tree] > INLINE_BYTES_MAX {
                        content = content.spill(&Discard).await.map_err(unsent)?;
                    }
                    let is_sent = is_stored(&content) && !is_handle;
                    plan.files.extend(is_sent.then(|| (it.path(), content.clone())));
                    TreeEntry::File(NamedFile { path, is_executable, content }, ages.next().unwrap_or(0))
                }
                Kind::Directory => TreeEntry::Directory(path),
                Kind::Link(target) => TreeEntry::Link { path, target: bytes(target) },
                Kind::Skipped(_) => continue,
            });
            if it.root.is_shared && !share.as_ref().is_some_and(|share| it.name.starts_with(share)) {
                plan.trees[0].push(TreeEntry::Shared(bytes(&it.name)));
                share = Some(it.name);
            }
        }
        Ok(plan)
    }

    pub async fn write_trees(&self, store: &dyn ChunkStore) -> Result<Uploads, ContentError> {
        let [own, shared] = &self.trees;
        let totals =
            |tree| files(tree).fold((0, 0), |(count, bytes), file| (count + 1, bytes + file.content.size()));
        Ok(Uploads {
            tree: write_tree(own, store).await?,
            shared: if shared.is_empty() { None } else { Some(write_tree(shared, store).await?) },
            totals: totals(own),
            shared_totals: totals(shared),
            links: own.iter().filter(|entry| matches!(entry, TreeEntry::Link { .. })).count() as u64,
        })
    }

    /// Adds the trees to a spec, and also the list of files if nodes of 0.1.13 could run the batch with it.
    fn attach(&self, spec: &mut Spec, mut command: Command) -> Result<(), String> {
        let [own, shared] = &self.trees;
        command.uploads = files(own).cloned().collect();
        let program =
            command.words.first().map(|word| word.expand(0, &Item::default(), &Default::default(), b""));
        let linked_program = program.as_ref().and_then(|it| it.strip_prefix(b"./")).filter(|program| {
            let mut links =
                own.iter().filter(|it| matches!(it, TreeEntry::Link { .. } | TreeEntry::Shared(_)));
            links.any(|link| as_path(program).starts_with(as_path(link.path())))
        });
        if let Some(path) = linked_program.map(Bytes::copy_from_slice) {
            command.uploads.push(NamedFile { path, is_executable: true, content: Content::default() });
        }
        spec.template = postcard::to_vec(&command).map_err(|error| error.to_string())?.into();
        let Some(uploads) = &self.uploads else { return Ok(()) };
        spec.set_uploads(uploads.clone()).map_err(|error| error.to_string())?;
        if shared.is_empty() && linked_program.is_none() && spec.template.len() <= PAGE_BYTES_MAX {
            return Ok(());
        }
        // Without the list, a worker would notice this only when it starts an item.
        check_reserved(own, &command)?;
        *spec = spec.without_upload_list().ok_or("the batch has too many settings")?;
        Ok(())
    }

    /// Returns the path and the text of the small uploads that the command mentions.
    pub fn scripts(&self, command: &Command) -> impl Iterator<Item = (&str, String)> {
        let small = files(&self.trees[0]).filter(|file| file.content.size() <= SCRIPT_BYTES_MAX);
        let scripts = small.filter_map(|NamedFile { path, content, .. }| {
            let path = str::from_utf8(path).ok().filter(|path| command.mentions(path))?;
            let bytes = match content {
                Content::Inline(bytes) => bytes.to_vec(),
                Content::Stored { .. } => {
                    std::fs::read(&self.files.iter().find(|it| it.1 == *content)?.0).ok()?
                }
            };
            Some((path, String::from_utf8(bytes).ok()?))
        });
        scripts.take(SCRIPTS_MAX)
    }

    /// Makes [`send`](Self::send) store only the trees.
    pub fn omit_files(&mut self) {
        self.files.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.trees[0].is_empty()
    }

    /// Returns the number of bytes that [`send`](Self::send) stores.
    pub fn stored_bytes(&self) -> u64 {
        let trees = self.uploads.iter().flat_map(|it| it.shared.iter().chain([&it.tree]));
        self.files
            .iter()
            .map(|(_, content)| content)
            .chain(trees)
            .filter(|it| is_stored(it))
            .map(Content::size)
            .sum()
    }

    /// Stores the files and the trees. Fails if a file has changed since it was hashed.
    pub async fn send(self, store: &dyn ChunkStore) -> Result<(), BatchError> {
        let hashes = self.hashes.as_ref();
        let sends = self.files.iter().map(|(path, expected)| {
            (expected.size(), async move {
                let content = send_file(store, hashes, path).await?.0.spill(store).await.map_err(unsent)?;
                let changed = || storage_error(format!("{} changed during the upload", path.display()));
                (content == *expected).then_some(()).ok_or_else(changed)
            })
        });
        let trees = async { self.write_trees(store).await.map_err(unsent) };
        tokio::try_join!(transfer_files(stream::iter(sends)).try_collect::<()>(), trees).map(drop)
    }
}

/// Returns the real paths of the directories that uploads omit. With `skips_results`, that includes the output directory,
/// whose files would change the next run. A directory `in` cannot be uploaded, and need not be if it holds the items.
fn skipped_directories(directory: &Path, source: &SourceOptions, skips_results: bool) -> Vec<PathBuf> {
    let mut skipped = Vec::new();
    if skips_results {
        skipped.extend(source.output.iter().flat_map(|path| path.canonicalize()));
    }
    if let Some(Ok(items)) = source.each.as_ref().map(|path| path.canonicalize())
        && directory.join("in").canonicalize().is_ok_and(|path| path == items)
    {
        skipped.push(items);
    }
    skipped
}

/// Returns the age for each file, given its modification time and whether it is shared. The ages of shared files have
/// gaps for the uploads. Unless a gap overflows, the shared tree is therefore the same with any uploads.
fn spaced_ages<T: Ord>(files: &[(T, bool)]) -> Vec<u32> {
    let mut times = SortedMap::<_, (bool, u32)>::new();
    files.iter().for_each(|(time, is_shared)| times.entry(time).or_default().0 |= is_shared);
    let gap = AGE_GAP_MAX.min(AGE_GAPS_MAX / times.values().filter(|it| it.0).count().max(1) as u32);
    let (mut next, mut next_shared) = (0, SHARED_AGE_MIN);
    for (is_shared, age) in times.values_mut().rev() {
        if *is_shared {
            (next, next_shared) = (next_shared.max(next), next_shared + gap);
        }
        (*age, next) = (next, next + 1);
    }
    files.iter().map(|(time, _)| times[time].1).collect()
}

pub fn warn_of_skipped(found: &[Found<'_>], warnings: &WarningSink) -> Result<(), String> {
    let mut skipped =
        found.iter().filter_map(|it| if let Kind::Skipped(why) = it.kind { Some((it, why)) } else { None });
    let Some((first, why)) = skipped.next() else { return Ok(()) };
    warnings.input(&format!(
        "skipping {}, such as {}: {why}",
        plural(skipped.count() + 1, "symbolic link or special file"),
        first.path().display()
    ))
}

/// Returns the names of the directories that a worker creates for each item.
pub fn reserved(command: &Command) -> &'static [&'static str] {
    if command.reads_inputs() { &["in", "out", "inputs"] } else { &["in", "out"] }
}

pub fn check_reserved(tree: &[TreeEntry], command: &Command) -> Result<(), String> {
    let is_taken = |name: &&&str| tree.iter().any(|entry| as_path(entry.path()).starts_with(name));
    match reserved(command).iter().find(is_taken) {
        Some(name) => Err(format!(
            "{name} collides with the item's own directory {name}/: rename it, or skip it with --upload-exclude /{name}"
        )),
        None => Ok(()),
    }
}

fn files(tree: &[TreeEntry]) -> impl Iterator<Item = &NamedFile> {
    tree.iter().filter_map(|entry| if let TreeEntry::File(file, _) = entry { Some(file) } else { None })
}

fn is_stored(content: &Content) -> bool {
    matches!(content, Content::Stored { .. })
}

fn unsent(ContentError(error): ContentError) -> BatchError {
    transfer_error("cannot store the uploads", &error)
}

fn bytes(path: &Path) -> Bytes {
    Bytes::copy_from_slice(path.as_os_str().as_bytes())
}

pub fn as_path(bytes: &[u8]) -> &Path {
    OsStr::from_bytes(bytes).as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_are_ordered_among_shared_files_without_changing_their_ages() {
        let files = [(4, true), (2, true), (5, false), (4, false), (3, false), (1, false)];
        assert_eq!(spaced_ages(&files), [50_000, 60_000, 0, 50_000, 50_001, 60_001]);
        assert_eq!(spaced_ages(&files[..2]), [50_000, 60_000]);
    }
}
