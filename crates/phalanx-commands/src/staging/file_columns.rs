//! Finds, checks and sends the files that the values of `--file-columns` name.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use futures_util::stream::{self, LocalBoxStream, Stream, StreamExt, TryStreamExt};
use phalanx_base::sorted::SortedMap;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{Items, Spec};
use phalanx_jobs::items::{FileList, Item, ItemLayout, NamedFile, Origin, ages, transfer_files};

use super::content::{Input, Inputs, with_origins};
use super::warnings::WarningSink;
use crate::error::invalid;
use crate::text::{escape, plural};

/// The number of unreadable files that an error lists.
const LISTED_MAX: usize = 10;

/// The file columns of a batch.
pub struct FileColumns {
    layout: ItemLayout,
    names: Vec<String>,
    /// The directories to which a path may be relative: that of the batch, and that of the table.
    directories: [PathBuf; 2],
}

/// Returns the readable file that a value names in either of two directories, and its metadata.
pub(super) fn find_file(directories: &[PathBuf; 2], value: &[u8]) -> Result<(PathBuf, fs::Metadata), String> {
    let [first, second] = directories.each_ref().map(|it| it.join(OsStr::from_bytes(value)));
    let path = match (first != second).then(|| (first.canonicalize(), second.canonicalize())) {
        Some((Ok(one), Ok(other))) if one != other => {
            return Err(format!("the file could be {one:?} or {other:?}: use an absolute path"));
        }
        Some((Err(_), Ok(_))) => second,
        _ => first,
    };

    let describe = |error| format!("cannot read {path:?}: {error}");
    let metadata = fs::metadata(&path).map_err(describe)?;
    if !metadata.is_file() {
        return Err(format!("{path:?} is not a regular file"));
    }
    File::open(&path).map_err(describe)?;
    Ok((path, metadata))
}

impl FileColumns {
    pub fn of(spec: &Spec, directories: [PathBuf; 2]) -> Option<Self> {
        let columns = Self { layout: spec.layout(), names: spec.columns.clone(), directories };
        (!columns.layout.file_columns.is_empty()).then_some(columns)
    }

    /// Returns the positions and the values of an item's file columns.
    fn cells<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = (u32, &'a [u8])> {
        self.layout.file_columns.iter().filter_map(|at| Some((*at, &**item.values.get(*at as usize)?)))
    }

    /// Returns the readable file that a value names, and its metadata.
    fn find(&self, value: &[u8]) -> Result<(PathBuf, fs::Metadata), String> {
        find_file(&self.directories, value)
    }

    /// Checks that all files are readable, and returns their size. `label` names the item with an index.
    pub fn check(
        &self,
        pages: &[Items],
        label: impl Fn(u64) -> String,
        warnings: &WarningSink,
    ) -> Result<u64, String> {
        let (mut problems, mut failed, mut empty, mut bytes) = (String::new(), 0, None, 0);
        let cell = |index, at: u32| match self.names.get(at as usize) {
            Some(name) => format!("{}, column {}", label(index), escape::line(name)),
            None => format!("{}, column {}", label(index), at + 1),
        };
        for (index, item) in (0..).zip(pages.iter().flat_map(|page| (0..).map_while(|at| page.get(at)))) {
            for (at, value) in self.cells(&item) {
                match (!value.is_empty()).then(|| self.find(value)) {
                    None => empty = empty.or(Some((index, at))),
                    Some(Ok((_, metadata))) => bytes += metadata.len(),
                    Some(Err(problem)) => {
                        failed += 1;
                        problems.extend(
                            (failed <= LISTED_MAX).then(|| format!("\n  {}: {problem}", cell(index, at))),
                        );
                    }
                }
            }
        }
        if failed > 0 {
            return Err(format!(
                "{} cannot be sent, so nothing was submitted:{problems}",
                plural(failed, "file")
            ));
        } else if let Some((index, at)) = empty {
            warnings.input(&format!(
                "{} is empty: such a cell gives an empty value instead of a file",
                cell(index, at)
            ))?;
        }
        Ok(bytes)
    }

    /// Returns the files that the items name.
    pub(super) fn paths(&self, pages: &[Items]) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for item in pages.iter().flat_map(|page| (0..).map_while(|at| page.get(at))) {
            paths.extend(self.cells(&item).flat_map(|(_, value)| self.find(value)).map(|(path, _)| path));
        }
        paths
    }

    /// Stores the files of the items, and yields the pages with their lists of files.
    pub fn send<'a>(
        &'a self,
        inputs: Inputs<'a>,
        pages: impl Stream<Item = Result<Items, BatchError>> + 'a,
    ) -> LocalBoxStream<'a, Result<Items, BatchError>> {
        let sent = pages.and_then(move |page| async move {
            let transfers = (0..).map_while(|at| page.get(at)).map(|item| {
                let sizes = self.cells(&item).flat_map(|(_, value)| self.find(value)).map(|it| it.1.len());
                (sizes.sum::<u64>(), self.send_item(inputs, item))
            });
            Ok(Items::List(transfer_files(stream::iter(transfers)).try_collect().await?))
        });
        sent.boxed_local()
    }

    async fn send_item(&self, inputs: Inputs<'_>, item: Item) -> Result<Item, BatchError> {
        let mut named = SortedMap::<_, (&[u8], Vec<u32>)>::new();
        for (position, value) in self.cells(&item) {
            if let Some(path) = self.layout.column_path(&item, position) {
                named.entry(path).or_insert((value, Vec::new())).1.push(position);
            }
        }

        let mut files = Vec::new();
        let mut times = Vec::new();
        let mut origins = Vec::new();
        for (path, (value, positions)) in named {
            let (source, metadata) = self.find(value).map_err(invalid)?;
            let Input { content, is_executable, origin } = inputs.add(positions[0], &source).await?;
            files.push(NamedFile { path: path.into(), is_executable, content });
            times.push(metadata.modified().ok());
            origins.extend(
                positions.into_iter().filter_map(|position| Some(Origin { position, ..origin.clone()? })),
            );
        }

        let list = FileList { files: files.into_iter().zip(ages(times)).collect(), ..FileList::default() };
        with_origins(Item { file: list.encode(), ..item }, origins)
    }
}
