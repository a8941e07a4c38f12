//! `phalanx data get`: downloads objects.

use std::path::Path;

use clap::Args;
use futures_util::{StreamExt, stream};
use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_commands::staging::directory::open_directory;
use phalanx_data::{DataError, DataSet, Entry, ObjectDigest, ObjectInfo, Reading};
use phalanx_operator::api::data::{DataPath, ObjectView};

use super::connect;
use crate::command::progress::Bars;
use crate::exit::{Exit, Failure};
use crate::local_path::LocalPath;
use crate::output::{Format, FormatArguments, RawArguments, RawOutput, print_json};
use crate::size::Size;
use crate::target::Target;

/// Maximum number of concurrent downloads.
const CONCURRENCY: usize = 16;

#[derive(Debug, Args)]
#[command(after_help = "\
Without FILE, the object is written to standard output. A file is created only after the download is \
complete and its hash is verified.
Examples: phalanx data get photos/2026/cat.jpg .
          phalanx data get -r photos/2026 pictures
          phalanx data get notes/today")]
pub(super) struct Get {
    /// Object to download, or with -r a directory in the set
    #[arg(value_name = "SET/NAME")]
    place: DataPath,
    /// Destination file or directory; omit it or use - for standard output
    file: Option<LocalPath>,
    /// Download every object under a directory
    #[arg(short, long, requires = "file")]
    recursive: bool,
    /// Download an earlier version, as listed by `phalanx data history`
    #[arg(long, value_name = "HASH", conflicts_with = "recursive")]
    version: Option<ObjectDigest>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
    #[command(flatten)]
    raw: RawArguments,
}

impl Get {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let set = connect(&self.target, &self.place).await?;
        let file = self.file.as_ref().filter(|file| file.as_os_str() != "-");
        match file {
            Some(directory) if self.recursive => self.download_all(&set, directory).await,
            Some(file) => {
                let name = self.place.path.rsplit('/').next().unwrap_or_default();
                let file = if file.is_dir() { file.join(name) } else { file.to_path_buf() };
                let bars = Bars::new(self.format.output);
                let bar = bars.bar(&self.place.path);
                let progress_bar = bar.clone();
                let set = set
                    .on_progress(move |progress| progress_bar.update(progress.bytes, progress.bytes_total));
                let reading = open(&set, &self.place.path, self.version).await?;
                let entry = reading.into_file(&file).await?;
                bar.finish();
                self.report(&[(self.place.path.clone(), entry)])
            }
            None => {
                let mut reading = open(&set, &self.place.path, self.version).await?;
                let mut output = RawOutput::new(self.raw.raw);
                while let Some(chunk) = reading.next().await? {
                    match output.write_out(&chunk) {
                        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
                        written => written?,
                    }
                }
                Ok(output.end()?)
            }
        }
    }

    async fn download_all(&self, set: &DataSet, directory: &Path) -> Result<(), Failure> {
        let prefix = self.place.prefix();
        let mut listing = set.list(&prefix).await?;
        let mut objects = Vec::new();
        while let Some(object) = listing.next().await {
            objects.push(object);
        }
        // An incomplete listing fails the command, but only after all listed objects have been downloaded.
        let completeness = listing.check_complete();
        if objects.is_empty() {
            completeness?;
            return Err(Failure::new(Exit::NotFound, format!("no objects found under {}", self.place)));
        }
        refuse_colliding_names(&objects, &prefix, directory)?;

        let (count, prefix) = (objects.len(), prefix.as_str());
        let downloads = stream::iter(objects).map(|object| async move {
            // Object names have no `..` components, so the path cannot escape the directory.
            let name = object.name.to_string();
            let path = directory.join(name.strip_prefix(prefix).unwrap_or(&name));
            (name, copy(set, &object, &path).await)
        });
        let mut downloads = downloads.buffer_unordered(CONCURRENCY);
        let (mut read, mut stale, mut exit) = (Vec::new(), 0, Exit::NotFound);
        while let Some((name, outcome)) = downloads.next().await {
            match outcome {
                Ok((entry, may_be_stale)) => {
                    stale += usize::from(may_be_stale);
                    read.push((name, entry));
                }
                Err(failure) => {
                    errln!("cannot download {}/{name}: {failure}", set.name());
                    // An object that was removed after the listing must not hide a worse failure.
                    exit = if exit == Exit::NotFound { failure.exit() } else { exit };
                }
            }
        }
        completeness?;
        if stale > 0 {
            let set = set.name();
            return Err(Failure::failed(format!(
                "{stale} of {count} listed objects may be stale: run the command again once `phalanx \
                 data show {set}` reports a healthy set"
            )));
        }
        if read.len() < count {
            let message = format!("{} of {count} listed objects were not downloaded", count - read.len());
            return Err(Failure::new(exit, message));
        }
        read.shared_sort_by(|one, other| one.0.cmp(&other.0));
        self.report(&read)
    }

    fn report(&self, read: &[(String, Entry)]) -> Result<(), Failure> {
        match self.format.output {
            Format::Json => {
                print_json(&read.iter().map(|(name, entry)| ObjectView::new(name, entry)).collect::<Vec<_>>())
            }
            Format::Table => {
                let bytes = read.iter().map(|(_, entry)| entry.bytes()).sum();
                errln!(
                    "{}: {}, {}, verified",
                    self.place.set,
                    crate::output::plural(read.len(), "object"),
                    Size(bytes)
                );
                Ok(())
            }
        }
    }
}

/// Refuses two objects that would replace each other in `directory`.
fn refuse_colliding_names(objects: &[ObjectInfo], prefix: &str, directory: &Path) -> Result<(), Failure> {
    let mut parent_path = directory.to_owned();
    let mut parent = open_directory(directory).map_err(Failure::failed)?;

    let mut names = SortedMap::new();
    for name in objects.iter().map(|object| object.name.as_str()) {
        // A subdirectory may be on another file system, so the nearest existing parent decides.
        let path = directory.join(name.strip_prefix(prefix).unwrap_or(name));
        let nearest = path.ancestors().skip(1).find(|above| above.is_dir()).unwrap_or(directory);
        if nearest != parent_path {
            parent = open_directory(nearest).map_err(Failure::failed)?;
            nearest.clone_into(&mut parent_path);
        }

        if let Some(other) = names.insert(parent.path_key(name.as_bytes()), name) {
            return Err(Failure::failed(format!(
                "{name:?} and {other:?} collide on the destination's file system: download them separately, or use \
                 a case-sensitive file system"
            )));
        }
    }
    Ok(())
}

/// Downloads the listed version of an object, or a newer one, to a file. Also returns whether that version
/// may be stale.
async fn copy(set: &DataSet, listed: &ObjectInfo, path: &Path) -> Result<(Entry, bool), Failure> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)
            .map_err(|error| Failure::failed(format!("{}: {error}", parent.display())))?;
    }
    let reading = open(set, listed.name.as_str(), None).await?;
    if *reading.entry() < listed.entry {
        return Err(Failure::failed("the reachable replicas have only an older version than the listed one"));
    }
    let may_be_stale = reading.may_be_stale();
    Ok((reading.into_file(path).await?, may_be_stale))
}

/// Opens an object for reading, and warns if it may be stale.
async fn open(set: &DataSet, name: &str, version: Option<ObjectDigest>) -> Result<Reading, Failure> {
    let reading = set.open_version(name, version).await.map_err(|error| match error {
        DataError::NotFound(_) => Failure::new(Exit::NotFound, format!("{error} in the set {}", set.name())),
        error => error.into(),
    })?;
    if reading.may_be_stale() {
        let set = set.name();
        errln!(
            "warning: {set}/{name} may be stale: too few in-sync replicas are reachable; see `phalanx \
             data show {set}`"
        );
    }
    Ok(reading)
}
