//! Sends the files that the items of a list name, as in `-- convert {in} {out} ::: *.png`.
//!
//! Such an item becomes like one of `--each`, so its result is named after its file.

use std::os::unix::ffi::OsStringExt;
use std::path::{self, Component, Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use phalanx_batch::internal::{Items, is_kept_aside, recorded_results};
use phalanx_jobs::items::{Content, Item};

use super::file_columns::find_file;
use super::pages::Pages;
use super::source::{Source, SourceOptions};
use crate::text::plural;

fn bytes(path: PathBuf) -> Bytes {
    path.into_os_string().into_vec().into()
}

/// Returns the name of the item for a file. As in `tar`, that is its path without the root and anything up to a `..`.
fn name_of(value: &Path, current: &Path) -> PathBuf {
    let components = value.strip_prefix(current).unwrap_or(value).components().rev();
    let names = components.take_while(|it| matches!(it, Component::Normal(_)));
    Vec::from_iter(names).into_iter().rev().collect()
}

/// Removes the items that name a result of an earlier run, which `find` lists too.
async fn skip_results(
    source: &mut Source,
    options: &SourceOptions,
    directories: &[PathBuf; 2],
    current: &Path,
) -> Result<Vec<Items>, String> {
    let output = options.output.as_ref().and_then(|output| output.canonicalize().ok());
    let output = output.filter(|output| !current.starts_with(output));
    let results = output.as_deref().map(recorded_results).unwrap_or_default();
    let is_result = |item: &Item| {
        let Some(Ok((path, _))) = item.values.first().map(|value| find_file(directories, value)) else {
            return false;
        };
        path.ancestors().any(is_kept_aside) || path.canonicalize().is_ok_and(|real| results.contains(&real))
    };

    let mut pages = Vec::new();
    let mut skipped = 0;
    for page in source.read_ahead().await.map_err(|error| error.to_string())? {
        let items = Vec::from_iter((0..).map_while(|at| page.get(at)).filter(|item| !is_result(item)));
        skipped += page.count() - items.len() as u64;
        if !items.is_empty() {
            pages.push(Items::List(items));
        }
    }

    if skipped > 0 {
        let files = plural(skipped, "file");
        options.warnings.note(&format!("skipping {files} that earlier runs have saved or kept"));
        // The remaining items no longer match the lines.
        source.origins = Arc::default();
    }
    Ok(pages)
}

/// Skips the items that name results. Turns items with one value each into the files that they name, and returns the paths of those.
pub(super) async fn attach(
    source: &mut Source,
    options: &SourceOptions,
    directory: &Path,
) -> Result<Vec<PathBuf>, String> {
    let directories = options.file_directories(directory);
    let current = directory.join(".").canonicalize().map_err(|error| error.to_string())?;
    let named = skip_results(source, options, &directories, &current).await?;
    if source.width != 1 {
        source.pages = Pages::in_memory(named);
        return Ok(Vec::new());
    }

    let mut pages = Vec::new();
    let mut paths = Vec::new();
    let mut total_bytes = 0;
    for page in named {
        let mut items = Vec::new();
        for Item { values, .. } in (0..).map_while(|at| page.get(at)) {
            let value = values.concat();
            let (path, metadata) = find_file(&directories, &value).map_err(|problem| {
                let item = source.label(paths.len() as u64);
                format!(
                    "{item}: {problem}; {{in}} sends the file that an item names, and {{}} passes its text"
                )
            })?;

            let path = path::absolute(path).map_err(|error| error.to_string())?;
            let name = name_of(super::uploads::as_path(&value), &current);
            let mut item = Item::new(vec![bytes(name)], Some(Content::Inline(bytes(path.clone()))));
            if options.keeps_times {
                item.set_modified(metadata.modified().map_err(|error| error.to_string())?);
            }

            items.push(item);
            paths.push(path);
            total_bytes += metadata.len();
        }
        pages.push(Items::List(items));
    }

    source.pages = Pages::in_memory(pages);
    source.root = Some("/".into());
    source.bytes = Some(total_bytes);
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_stays_below_the_output_directory() {
        for (value, name) in [
            ("a b.png", "a b.png"),
            ("./x//a", "x/a"),
            ("/project/x/a", "x/a"),
            ("/data/a", "data/a"),
            ("x/../../y/a", "y/a"),
        ] {
            assert_eq!(name_of(value.as_ref(), "/project".as_ref()), Path::new(name));
        }
    }
}
