//! Finds the tests that cannot run on this machine. The run skips them, and reports the reason for each.

use std::fmt;
use std::path::Path;

use super::{machine, python, servers};

/// A selection of tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tests {
    /// The integration tests in the top-level module of this name.
    Module(&'static str),
    /// The tests whose full name, including the module path, starts with this prefix.
    Within(&'static str),
}

/// A selection of tests that is skipped, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SkippedTests {
    pub(super) tests: Tests,
    pub(super) reason: String,
}

impl Tests {
    /// Returns the nextest filter expression that selects these tests.
    pub(super) fn filter(self) -> String {
        match self {
            Tests::Module(name) => format!("kind(test) and test(/^{name}::/)"),
            Tests::Within(start) => format!("test(/^{start}/)"),
        }
    }
}

impl fmt::Display for Tests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tests::Module(name) => f.write_str(name),
            Tests::Within(start) => f.write_str(start.trim_end_matches(':')),
        }
    }
}

/// Returns the tests that cannot run here, because a server or a permission is missing.
pub(super) fn find(target: &Path, is_full: bool) -> Vec<SkippedTests> {
    let without_tool = python::without_tool(target, is_full);
    deduplicate(servers::without_server().chain(machine::unsupported_tests()).chain(without_tool))
}

/// Removes repeated entries for the same skipped tests. Each remaining entry has the first reason that was
/// found.
fn deduplicate(found: impl Iterator<Item = (Tests, String)>) -> Vec<SkippedTests> {
    let mut skipped: Vec<SkippedTests> = Vec::new();
    for (tests, reason) in found {
        if skipped.iter().all(|other| other.tests != tests) {
            skipped.push(SkippedTests { tests, reason });
        }
    }
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_with_two_missing_prerequisites_are_skipped_once() {
        let docker = Tests::Module("docker");
        let found = [(docker, "no dockerd".to_owned()), (docker, "no containers".to_owned())];
        assert_eq!(
            deduplicate(found.into_iter()),
            [SkippedTests { tests: docker, reason: "no dockerd".to_owned() }]
        );
    }

    #[test]
    fn tests_are_selected_by_module_or_by_name() {
        assert_eq!(Tests::Module("dns").filter(), "kind(test) and test(/^dns::/)");
        let groups = Tests::Within("process::cgroups::");
        assert_eq!(
            (groups.filter(), groups.to_string()),
            ("test(/^process::cgroups::/)".to_owned(), "process::cgroups".to_owned())
        );
    }
}
