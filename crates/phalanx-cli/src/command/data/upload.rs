//! `phalanx data put`: uploads files as objects.

use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use clap::Args;
use futures_util::{Stream, StreamExt, stream};
use phalanx_base::sorted::SharedSort;
use phalanx_data::{DataError, DataSet, Kept, SMALL_BYTES_MAX};
use phalanx_operator::api::data::{DataPath, StoredObject};
use tokio::io::AsyncReadExt;

use super::connect;
use crate::command::progress::Bars;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{Format, FormatArguments, print_json};
use crate::size::Size;
use crate::target::Target;

/// Maximum number of concurrent uploads of large files. The limit for small files is higher, because their
/// uploads mostly wait for the workers' disks, which commit many of them with one sync.
const LARGE_CONCURRENCY: usize = 16;
const SMALL_CONCURRENCY: usize = 1_024;

/// Size of each read from standard input.
const INPUT_CHUNK_BYTES: usize = 256 << 10;

/// Uploads of more small files than this show a progress bar.
const BAR_MIN: usize = 128;

#[derive(Debug, Args)]
#[command(after_help = "\
If the object name ends with /, the file's name is appended. To resume an interrupted upload, run the same \
command again.
Examples: phalanx data put photos/2026/cat.jpg cat.jpg
          phalanx data put -r photos/2026/ pictures
          date | phalanx data put notes/today -")]
pub(super) struct Put {
    /// Object to write, or a directory in the set
    #[arg(value_name = "SET/NAME")]
    place: DataPath,
    /// File to upload, or - to read from standard input
    file: LocalPath,
    /// Upload a directory recursively, following symbolic links
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Put {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let set = connect(&self.target, &self.place).await?;
        if self.file.as_os_str() == "-" {
            if self.place.is_directory() {
                return Err(Failure::usage("an object name is required when reading from standard input"));
            }
            let stored = set.put_stream(&self.place.path, None, standard_input()).await?;
            return self.report(&[(self.place.path.clone(), stored)]);
        }
        let metadata = std::fs::metadata(&self.file);
        let metadata =
            metadata.map_err(|error| Failure::usage(format!("{}: {error}", self.file.display())))?;
        let files = match (metadata.is_dir(), self.recursive) {
            (true, false) => {
                return Err(Failure::usage(format!(
                    "{} is a directory: use -r to upload it",
                    self.file.display()
                )));
            }
            (true, true) => self.walk()?,
            (false, _) => vec![(self.place.object(&name(&self.file)?), self.file.to_path_buf())],
        };
        let bars = Bars::new(self.format.output);
        let (small, large) = files.into_iter().partition(|(_, path)| is_small(path));
        let small = send_small(&set, small, &bars).await;
        let large = stream::iter::<Vec<_>>(large).map(|(name, path)| send(set.clone(), name, path, &bars));
        let large: Vec<_> = large.buffer_unordered(LARGE_CONCURRENCY).collect().await;
        let (mut stored, mut failed) = (Vec::new(), Vec::new());
        for (name, outcome) in small.into_iter().chain(large) {
            match outcome {
                Ok(one) => stored.push((name, one)),
                Err(error) => failed.push((name, error)),
            }
        }
        stored.shared_sort_by(|one, other| one.0.cmp(&other.0));
        self.report(&stored)?;
        match failed.len() {
            0 => Ok(()),
            1 => Err(failed.remove(0).1.into()),
            count => {
                let (name, error) = failed.remove(0);
                let summary = format!("{count} files were not uploaded: run the command again");
                Err(Failure::from(error)
                    .wrap(|why| format!("{summary}; the first error was for {name}: {why}")))
            }
        }
    }

    /// Returns every file under the directory, with its object name. Follows symbolic links, and warns about
    /// entries that it skips.
    fn walk(&self) -> Result<Vec<(String, PathBuf)>, Failure> {
        let failed =
            |path: &Path, error: std::io::Error| Failure::failed(format!("{}: {error}", path.display()));
        let (prefix, mut files) = (self.place.prefix(), Vec::new());
        // Each directory is paired with the canonical paths of its ancestors, to detect symbolic link cycles.
        let mut directories = vec![(self.file.to_path_buf(), Vec::<PathBuf>::new())];
        while let Some((directory, mut ancestors)) = directories.pop() {
            let real = directory.canonicalize().map_err(|error| failed(&directory, error))?;
            if ancestors.iter().any(|ancestor| ancestor.starts_with(&real)) {
                errln!("warning: skipped {}: it links to a directory that contains it", directory.display());
                continue;
            }
            ancestors.push(real);
            for entry in std::fs::read_dir(&directory).map_err(|error| failed(&directory, error))? {
                let path = entry?.path();
                let kind = std::fs::metadata(&path).map_err(|error| failed(&path, error))?;
                if kind.is_dir() {
                    directories.push((path, ancestors.clone()));
                } else if kind.is_file() {
                    let components = path.strip_prefix(&self.file).unwrap_or(&path).iter();
                    let components: Vec<String> =
                        components.map(|component| name(Path::new(component))).collect::<Result<_, _>>()?;
                    files.push((format!("{prefix}{}", components.join("/")), path));
                } else {
                    errln!(
                        "warning: skipped {}: it is neither a regular file nor a directory",
                        path.display()
                    );
                }
            }
        }
        files.shared_sort();
        Ok(files)
    }

    fn report(&self, stored: &[(String, Kept)]) -> Result<(), Failure> {
        match self.format.output {
            Format::Json => print_json(
                &stored.iter().map(|(name, kept)| StoredObject::new(name, kept)).collect::<Vec<_>>(),
            ),
            // An unconfirmed upload may still have been stored, so "0 objects" could be false.
            Format::Table if stored.is_empty() => Ok(()),
            Format::Table => {
                let bytes = stored.iter().map(|(_, stored)| stored.entry.bytes()).sum();
                let disks = stored.iter().map(|(_, stored)| stored.workers.len()).min().unwrap_or_default();
                let disks = if disks == 1 { "1 worker".to_owned() } else { format!("{disks} workers") };
                errln!(
                    "{}: {}, {}, stored on {disks}",
                    self.place.set,
                    crate::output::plural(stored.len(), "object"),
                    Size(bytes)
                );
                Ok(())
            }
        }
    }
}

fn standard_input() -> impl Stream<Item = std::io::Result<Bytes>> + Send {
    stream::try_unfold(tokio::io::stdin(), |mut input| async move {
        let mut chunk = BytesMut::with_capacity(INPUT_CHUNK_BYTES);
        Ok((input.read_buf(&mut chunk).await? > 0).then(|| (chunk.freeze(), input)))
    })
}

/// Returns the last component of a path, for use in an object name.
fn name(path: &Path) -> Result<String, Failure> {
    let name = path.file_name().and_then(|name| name.to_str());
    let error = || {
        Failure::usage(format!(
            "{}: cannot use this file name as an object name, which must be valid UTF-8",
            path.display()
        ))
    };
    name.map(str::to_owned).ok_or_else(error)
}

/// An object's name and the result of its upload.
type UploadResult = (String, Result<Kept, DataError>);

fn is_small(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| metadata.len() <= SMALL_BYTES_MAX as u64)
}

/// Uploads many small files concurrently, with one progress bar for all of them.
async fn send_small(set: &DataSet, files: Vec<(String, PathBuf)>, bars: &Bars) -> Vec<UploadResult> {
    let count = files.len();
    let bar = (count > BAR_MIN).then(|| bars.bar(&format!("{count} small files")));
    let bytes_of = |path: &Path| std::fs::metadata(path).map_or(0, |metadata| metadata.len());
    let bytes_total = files.iter().map(|(_, path)| bytes_of(path)).sum();
    let writing = stream::iter(files).map(|(name, path)| async move {
        let stored = set.put_file(&name, &path).await;
        (name, stored)
    });
    let (mut writing, mut sent, mut bytes) = (writing.buffer_unordered(SMALL_CONCURRENCY), Vec::new(), 0);
    while let Some((name, stored)) = writing.next().await {
        bytes += stored.as_ref().map_or(0, |stored| stored.entry.bytes());
        if let Some(bar) = &bar {
            bar.update(bytes, bytes_total);
        }
        sent.push((name, stored));
    }
    if let Some(bar) = bar {
        bar.finish();
    }
    sent
}

async fn send(set: DataSet, name: String, path: PathBuf, bars: &Bars) -> UploadResult {
    let bar = bars.bar(&name);
    let progress_bar = bar.clone();
    let set = set.on_progress(move |progress| progress_bar.update(progress.bytes, progress.bytes_total));
    let stored = set.put_file(&name, &path).await;
    bar.finish();
    (name, stored)
}
