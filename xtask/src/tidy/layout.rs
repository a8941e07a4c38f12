//! Checks the file layout of modules. A module is `name.rs`, or `name/mod.rs` if it has submodules. Its tests
//! are at the end of that file, or in `name/tests.rs`.

use std::collections::BTreeSet;

use super::Violation;
use super::source::{Source, Sources};

/// Reports two layout violations: a file `name.rs` next to a directory `name`, and a file `name_tests.rs`
/// next to the module `name`.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    let modules: BTreeSet<&str> =
        sources.files.iter().map(|file| file.path.trim_end_matches(".rs").trim_end_matches("/mod")).collect();
    let directories: BTreeSet<&str> = sources
        .files
        .iter()
        .filter_map(|file| file.path.rsplit_once('/'))
        .map(|(directory, _)| directory)
        .collect();
    let misplaced = |file: &Source| {
        let module = file.path.strip_suffix(".rs")?;
        let message = if directories.contains(module) {
            format!("the module also has a directory: move this file to {module}/mod.rs")
        } else {
            let subject = module.strip_suffix("_tests").filter(|subject| modules.contains(subject))?;
            format!("move this file to {subject}/tests.rs, and the module that it tests to {subject}/mod.rs")
        };
        Some(file.violation("layout", 0, message))
    };
    sources.files.iter().filter_map(misplaced).collect()
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    #[test]
    fn module_next_to_its_directory_or_tests_is_reported() {
        let found = check(&sources(&[
            ("crates/a/src/link.rs", ""),
            ("crates/a/src/link/tcp.rs", ""),
            ("crates/a/src/log.rs", ""),
            ("crates/a/src/log_tests.rs", ""),
        ]));
        assert_eq!(locations(&found), ["crates/a/src/link.rs:1", "crates/a/src/log_tests.rs:1"]);
        assert!(found[0].message.contains("crates/a/src/link/mod.rs"), "{}", found[0].message);
        assert!(found[1].message.contains("crates/a/src/log/tests.rs"), "{}", found[1].message);
    }

    #[test]
    fn module_with_its_files_in_one_directory_passes() {
        let found = check(&sources(&[
            ("crates/a/src/lib.rs", ""),
            ("crates/a/src/link/mod.rs", ""),
            ("crates/a/src/link/tests.rs", ""),
            ("crates/a/src/linked.rs", ""),
            ("crates/a/src/export_tests.rs", ""),
            ("crates/a/tests/link.rs", ""),
        ]));
        assert_eq!(found, []);
    }
}
