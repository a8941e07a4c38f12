//! Locates the files in `deploy/`.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the path of the `deploy/` directory.
pub(crate) fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the tests crate is inside the workspace")
        .join("deploy")
}

/// Returns the sorted paths of all files with extension `suffix` under `deploy/<directory>`.
pub(crate) fn files(folder: &str, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    collect(&deploy().join(folder), end, &mut found);
    found.sort();
    assert!(!found.is_empty(), "no .{end} files in deploy/{folder}");
    found
}

fn collect(folder: &Path, end: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, end, found);
        } else if path.extension().is_some_and(|extension| extension == end) {
            found.push(path);
        }
    }
}
