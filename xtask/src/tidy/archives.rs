//! Checks that each crate's `cargo package` archive is self-contained: it includes the licences, and its
//! sources need no file outside the crate's directory.

use super::Violation;
use super::source::{Source, Sources};
use crate::Workspace;

/// The licence files that each crate's directory must contain.
const LICENCES: &[&str] = &["LICENSE-APACHE", "LICENSE-MIT"];

/// The syntax that includes another file in a source file, up to the start of the path.
const INCLUDES: &[&str] = &["include_str!(\"", "include_bytes!(\"", "include!(\"", "#[path = \""];

/// Reports crates that lack a licence file, and source files that include a file from outside their crate.
pub(super) fn check(workspace: &Workspace, sources: &Sources) -> Vec<Violation> {
    let mut found: Vec<Violation> = sources.files.iter().flat_map(outside_includes).collect();
    for package in workspace.packages.iter().filter(|package| workspace.is_in_crates(package)) {
        for licence in LICENCES.iter().filter(|name| !package.manifest_path.with_file_name(name).exists()) {
            let location = workspace.directory(package);
            let message = format!(
                "{licence} is missing: add a symlink to the project's copy, so that the crate's archive \
                 includes it"
            );
            found.push(Violation { rule: "archives", location, message });
        }
    }
    found
}

fn outside_includes(file: &Source) -> Vec<Violation> {
    let segments: Vec<&str> = file.path.split('/').collect();
    // The number of levels from the file's directory up to the crate's.
    let Some(depth) = segments.len().checked_sub(3).filter(|_| segments[0] == "crates") else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for include in INCLUDES {
        for (at, _) in file.text.match_indices(include) {
            let path = file.text[at + include.len()..].split('"').next().unwrap_or_default();
            if path.split('/').take_while(|segment| *segment == "..").count() > depth {
                let message = format!(
                    "{path} is outside the crate, so its archive would lack it: move the file into the crate"
                );
                found.push(file.violation("archives", at, message));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    #[test]
    fn include_from_outside_the_crate_is_reported() {
        let text = |path: &str| format!("//! A.\nconst A: &str = {}{path}\");\n", INCLUDES[0]);
        let found = |file: &str, path: &str| {
            let sources = sources(&[(file, &text(path))]);
            locations(&sources.files.iter().flat_map(outside_includes).collect::<Vec<_>>()).len()
        };
        assert_eq!(found("crates/a/src/lib.rs", "../README.md"), 0);
        assert_eq!(found("crates/a/src/lib.rs", "../../README.md"), 1);
        assert_eq!(found("crates/a/src/b/c.rs", "../../README.md"), 0);
        assert_eq!(found("tests/pages/lib.rs", "../../README.md"), 0);
    }
}
