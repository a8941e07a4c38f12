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
pub(crate) fn files(directory: &str, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    collect(&deploy().join(directory), suffix, &mut found);
    found.sort();
    assert!(!found.is_empty(), "no .{suffix} files in deploy/{directory}");
    found
}

fn collect(directory: &Path, suffix: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, suffix, found);
        } else if path.extension().is_some_and(|extension| extension == suffix) {
            found.push(path);
        }
    }
}
