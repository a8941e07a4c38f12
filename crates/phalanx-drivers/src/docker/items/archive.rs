//! Streams files into a container through the Docker API, so that it needs no access to the host.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bollard::Docker as Api;
use bollard::query_parameters::UploadToContainerOptionsBuilder;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use phalanx_base::sorted::SortedSet;
use phalanx_jobs::items::artifact::EntryKind;
use phalanx_jobs::items::{CHUNK_BYTES, ItemFailure, ItemRun, TreeEntry, transfer_files};
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::archive_reader::padding;
use crate::docker::daemon::to_docker_error;
use crate::items::artifacts::Shipment;
use crate::items::directory::as_path;
use crate::items::stage::{Entries, size};
use crate::items::{
    ITEM_BYTES_MAX, Invocation, Scope, Share, Source, Spool, Template, disk_failure, read_inputs,
    staging_time,
};

/// The attempt's directory in the container.
pub(in crate::docker) const DIRECTORY: &str = "/phalanx";

/// How long the daemon may take to accept a piece of an archive, or to respond after the last one.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The time limit of the whole request, which includes the download of the files.
const COPY_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The number of directories that are remembered as archived. An archive may list a directory twice.
const DIRECTORIES_MAX: usize = 1_024;

/// An archive of an attempt's directory. Everything in it is writable for all, because the image chooses the
/// user.
pub(in crate::docker) struct Archive {
    /// The part of the archive that has not been sent.
    builder: Builder<Vec<u8>>,
    sender: Option<mpsc::Sender<Bytes>>,
    directories: SortedSet<Vec<u8>>,
    /// The modification time of the newest entries, in Unix seconds.
    pub(super) modified: u64,
}

fn stalled() -> ItemFailure {
    disk_failure(format!("the Docker daemon has not accepted them for {STALL_TIMEOUT:?}"))
}

impl Archive {
    pub(in crate::docker) fn new(share: Option<&Share>) -> Self {
        let newest = share.map_or_else(staging_time, |share| share.newest);
        let modified = newest.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Self { builder: Builder::new(Vec::new()), sender: None, directories: SortedSet::new(), modified }
    }

    pub(in crate::docker) async fn copy_artifacts(
        mut self,
        target: (&Api, &str),
        shipment: &Shipment,
    ) -> Result<(), ItemFailure> {
        let pieces = self.start()?;
        let write = async move {
            for (entry, spool, range) in shipment.entries() {
                let path = entry.path.as_bytes();
                match &entry.kind {
                    EntryKind::Directory => self.add_directory(path)?,
                    EntryKind::File { is_executable, .. } => {
                        self.add_file(path, (*is_executable, 0), spool, range).await?
                    }
                    EntryKind::Link(target) => self.add_link(path, target.as_bytes())?,
                }
            }
            self.finish().await
        };
        upload(target, pieces, write).await
    }

    /// Copies an item's uploads and inputs. Large files that are not cached wait in `spools`.
    pub(super) async fn copy_item(
        mut self,
        target: (&Api, &str),
        (template, invocation): (&Template, &Invocation),
        run: &ItemRun,
        spools: &Path,
    ) -> Result<(), ItemFailure> {
        let pieces = self.start()?;
        let list = template.source(run, Scope::Inputs);
        let uploads = template.uploads(run).await?;

        // An age is a number of seconds, so it can also express the time that an input keeps.
        let mut own = invocation.entries();
        if let Some(TreeEntry::File(_, age)) = own.last_mut()
            && let Some(kept) = run.item.modified().and_then(|time| time.duration_since(UNIX_EPOCH).ok())
        {
            *age = self.modified.saturating_sub(kept.as_secs()) as u32;
        }

        let parts = [
            (stream::iter(uploads.iter().cloned().map(Ok)).boxed(), Scope::Uploads),
            (stream::iter(own).map(Ok).boxed(), Scope::Item),
            (read_inputs(run, &list, ITEM_BYTES_MAX), Scope::Inputs),
        ];
        let write = async move {
            self.add_directory(b"in")?;
            self.add_directory(b"out")?;
            for (entries, scope) in parts {
                self.add_entries(entries, &template.source(run, scope), spools).await?;
            }
            self.finish().await
        };
        let copied = upload(target, pieces, write.boxed()).await;
        if copied.as_ref().is_err_and(|failure| failure.lacks_resources) {
            template.files.cache.yield_to(&template.files.lease).await;
        }
        copied
    }

    fn start(&mut self) -> Result<mpsc::Receiver<Bytes>, ItemFailure> {
        let (sender, pieces) = mpsc::channel(1);
        self.sender = Some(sender);
        self.add_parents(b"")?;
        Ok(pieces)
    }

    async fn add_entries(
        &mut self,
        entries: Entries<'_>,
        source: &Source,
        spools: &Path,
    ) -> Result<(), ItemFailure> {
        let open = |entry: Result<TreeEntry, ItemFailure>| async move {
            let spool = match &entry {
                Ok(TreeEntry::File(file, _)) => source.open(&file.content, spools).await?,
                _ => Spool::default(),
            };
            entry.map(|entry| (entry, spool))
        };
        let mut opened =
            transfer_files(entries.map(|it| (it.as_ref().map_or(0, size), open(it).boxed()))).boxed();
        while let Some((entry, spool)) = opened.try_next().await? {
            match entry {
                TreeEntry::File(file, age) => {
                    self.add_file(&file.path, (file.is_executable, age), &spool, 0..spool.len()).await?
                }
                TreeEntry::Directory(path) => self.add_directory(&path)?,
                TreeEntry::Link { path, target } => self.add_link(&path, &target)?,
                TreeEntry::Shared(path) => _ = self.add_parents(&path)?,
            }
            self.send(CHUNK_BYTES).await?;
        }
        Ok(())
    }

    /// Adds the directories above `path`, and returns its name in the archive.
    fn add_parents(&mut self, path: &[u8]) -> Result<Vec<u8>, ItemFailure> {
        if self.directories.len() > DIRECTORIES_MAX {
            self.directories.clear();
        }

        let path = [&DIRECTORY.as_bytes()[1..], b"/", path].concat();
        for slash in (0..path.len()).filter(|at| path[*at] == b'/') {
            if self.directories.insert(path[..slash].to_vec()) {
                self.add_header(&mut self.header(EntryType::Directory), &path[..=slash])?;
            }
        }
        Ok(path)
    }

    fn header(&self, kind: EntryType) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o777);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header.set_mtime(self.modified);
        header
    }

    /// Adds an entry without its content, which the builder could read only by blocking.
    fn add_header(&mut self, header: &mut Header, path: &[u8]) -> Result<(), ItemFailure> {
        self.builder.append_data(header, as_path(path), io::empty()).map_err(disk_failure)
    }

    fn add_directory(&mut self, path: &[u8]) -> Result<(), ItemFailure> {
        self.add_parents(&[path, b"/"].concat()).map(drop)
    }

    fn add_link(&mut self, path: &[u8], target: &[u8]) -> Result<(), ItemFailure> {
        let path = self.add_parents(path)?;
        let mut header = self.header(EntryType::Symlink);

        // `append_link` would normalize a target that fits into the header.
        if header.set_link_name_literal(target).is_ok() {
            return self.add_header(&mut header, &path);
        }
        self.builder.append_link(&mut header, as_path(&path), as_path(target)).map_err(disk_failure)
    }

    async fn add_file(
        &mut self,
        path: &[u8],
        (is_executable, age): (bool, u32),
        spool: &Spool,
        mut range: Range<u64>,
    ) -> Result<(), ItemFailure> {
        let path = self.add_parents(path)?;
        let len = range.end - range.start;
        let mut header = self.header(EntryType::Regular);
        header.set_mode(if is_executable { 0o777 } else { 0o666 });
        header.set_size(len);
        header.set_mtime(self.modified.saturating_sub(age.into()));
        self.add_header(&mut header, &path)?;

        while let Some(piece) = spool.read(&mut range).await? {
            self.builder.get_mut().extend_from_slice(&piece);
            self.send(CHUNK_BYTES).await?;
        }
        self.builder.get_mut().extend(std::iter::repeat_n(0, padding(len)));
        Ok(())
    }

    /// Sends the buffer if it has at least `bytes_min` bytes.
    async fn send(&mut self, bytes_min: usize) -> Result<(), ItemFailure> {
        let buffer = self.builder.get_mut();
        if let Some(sender) = &self.sender
            && buffer.len() >= bytes_min
        {
            // If the request has ended, it has the better error.
            let sending = sender.send(std::mem::take(buffer).into());
            let _ = timeout(STALL_TIMEOUT, sending).await.map_err(|_| stalled())?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(), ItemFailure> {
        self.builder.finish().map_err(disk_failure)?;
        self.send(0).await
    }
}

/// Extracts the archive whose `pieces` are sent by `write`.
async fn upload(
    (api, container): (&Api, &str),
    mut pieces: mpsc::Receiver<Bytes>,
    write: impl Future<Output = Result<(), ItemFailure>>,
) -> Result<(), ItemFailure> {
    let body = bollard::body_stream(stream::poll_fn(move |cx| pieces.poll_recv(cx)));
    let (api, options) =
        (api.clone().with_timeout(COPY_TIMEOUT), UploadToContainerOptionsBuilder::new().path("/").build());
    let failure = async {
        write.await?;
        sleep(STALL_TIMEOUT).await;
        Err(stalled())
    };
    // The daemon may accept an archive that a failure has cut short.
    tokio::select! {
        biased;
        failed = failure => failed,
        copied = api.upload_to_container(container, Some(options), body) => {
            copied.map_err(|error| disk_failure(to_docker_error(error)))
        }
    }
}
