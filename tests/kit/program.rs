//! Locates the `phalanx` binary that was built with the tests. Cargo provides a binary's path only to tests
//! in the same package.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The environment variable that selects another binary to test, such as an installed one.
const OVERRIDE_VARIABLE: &str = "PHALANX_TEST_PROGRAM";

/// Returns the path of the `phalanx` binary: `PHALANX_TEST_PROGRAM` if it is set, or else the binary in
/// cargo's target directory.
///
/// # Panics
/// Panics if the binary is missing or older than one of its sources, because testing a stale binary would be
/// misleading.
#[must_use]
pub fn program() -> PathBuf {
    if let Some(chosen) = std::env::var_os(OVERRIDE_VARIABLE) {
        return chosen.into();
    }
    let test = std::env::current_exe().expect("the test executable's path should be available");
    let directory = test.parent().and_then(Path::parent).expect("tests should be in target/PROFILE/deps");
    let program = directory.join("phalanx");
    let advice = "use `cargo xtask test --quick --package tests`, which builds it";
    let Some(built) = modified(&program) else { panic!("{} is missing; {advice}", program.display()) };

    // `cargo test` rebuilds the binary without updating the list, which may then name a source that was deleted earlier.
    let list = program.with_extension("d");
    let is_list_current = modified(&list).is_some_and(|listed| listed >= built);
    let changed = sources(&list)
        .into_iter()
        .find(|source| modified(source).map_or(is_list_current, |changed| changed > built));
    if let Some(source) = changed {
        panic!("{} is older than {}; {advice}", program.display(), source.display());
    }
    program
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).ok()
}

/// Parses a binary's sources from cargo's dep-info file, which has the form `binary: source source…` with
/// spaces in paths escaped.
fn sources(list: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(list).unwrap_or_default();
    let Some((_, sources)) = text.trim().split_once(": ") else { return Vec::new() };
    let sources = sources.replace("\\ ", "\0");
    sources.split(' ').map(|source| PathBuf::from(source.replace('\0', " "))).collect()
}
