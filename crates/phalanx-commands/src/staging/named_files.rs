//! Sends the files that the items of a list name, as in `-- convert {in} {out} ::: *.png`.
//!
//! Such an item becomes like one of `--each`, so its result is named after its file.

use std::os::unix::ffi::OsStringExt;
use std::path::{self, Component, Path, PathBuf};

use bytes::Bytes;
use phalanx_batch::internal::{Items, is_kept_aside};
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

/// Turns items with one value each into the files that they name, and returns the paths of those.
pub(super) async fn attach(
    source: &mut Source,
    options: &SourceOptions,
    directory: &Path,
) -> Result<Vec<PathBuf>, String> {
    let directories = options.file_directories(directory);
    let current = directory.join(".").canonicalize().map_err(|error| error.to_string())?;
    let output = options.output.as_ref().and_then(|output| output.canonicalize().ok());
    let output = output.filter(|output| !current.starts_with(output));

    // On a second run, `find` also lists the results of the first.
    let is_result = |path: &Path| {
        let is_in_output = |output| path.canonicalize().is_ok_and(|real| real.starts_with(output));
        path.ancestors().any(is_kept_aside) || output.as_ref().is_some_and(is_in_output)
    };

    let mut pages = Vec::new();
    let mut paths = Vec::new();
    let mut total_bytes = 0;
    let mut skipped = 0;
    for page in source.read_ahead().await.map_err(|error| error.to_string())? {
        let mut items = Vec::new();
        for Item { values, .. } in (0..).map_while(|at| page.get(at)) {
            let value = values.concat();
            let (path, metadata) = find_file(&directories, &value).map_err(|problem| {
                let item = source.label(paths.len() as u64 + skipped);
                format!(
                    "{item}: {problem}; {{in}} sends the file that an item names, and {{}} passes its text"
                )
            })?;
            if is_result(&path) {
                skipped += 1;
                continue;
            }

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
        if !items.is_empty() {
            pages.push(Items::List(items));
        }
    }

    if skipped > 0 {
        let files = plural(skipped, "file");
        options
            .warnings
            .note(&format!("skipping {files} in the output directory, or kept from earlier runs"));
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
            ("/home/me/x/a", "x/a"),
            ("/data/a", "data/a"),
            ("x/../../y/a", "y/a"),
        ] {
            assert_eq!(name_of(value.as_ref(), "/home/me".as_ref()), Path::new(name));
        }
    }
}
