//! Runs the latest release's own tests of the `phalanx` executable against the current executable.
//!
//! Those tests stand for the scripts that users have written, whereas the current tests change with the code.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::build::Source;
use crate::Workspace;
use crate::test::ignored::{Conditions, Tier};
use crate::test::supervisor::Supervisor;

/// Why a released test may fail with the current executable. No other difference is compatible.
#[derive(Debug, Clone, Copy)]
#[allow(dead_code, reason = "a release need not have a difference of each kind")]
enum Difference {
    /// The test compares a message, a table, the version number or the complete set of JSON keys, none of which a script may rely on.
    Wording,
    /// The test expects a wrong result. The changelog names the correction with this text.
    Correction(&'static str),
    /// The test expects something not to exist that has since been added. The changelog names it with this text.
    Addition(&'static str),
}

/// The tests of the latest release that fail with the current executable. After each release, keep only the
/// test of the version number.
const DIFFERENCES: &[(&str, Difference)] = &[
    ("standalone::version_lists_the_features", Difference::Wording),
    ("cluster::cluster_forms_is_operated_and_shuts_down_gracefully", Difference::Wording),
    ("http::front_ends::doubtful_items_are_refused_unless_their_key_has_added_them", HTTP_PATHS),
    ("http::front_ends::same_form_gives_the_same_batch_warnings_and_error", HTTP_PATHS),
    (
        "in_place::staged_file_is_not_published_after_an_edit_that_keeps_its_size_and_time",
        Difference::Correction("`batch retry` no longer saves all results again"),
    ),
    ("edition::flags_override_the_steps_of_a_file", Difference::Wording),
    ("edition::definitions_without_one_meaning_are_refused", Difference::Addition("the new [edition 2028]")),
    (
        "operators::operator_logs_in_is_limited_by_role_and_is_revoked",
        Difference::Addition("The audit log names removed objects and refused logins"),
    ),
];

const HTTP_PATHS: Difference = Difference::Correction("HTTP accepts an item such as `/products/17`");

/// A released test may need a process to itself, so few run at once.
const THREADS: usize = 4;

const TIMEOUT: Duration = Duration::from_hours(1);

/// Builds the tests of `source`, and runs those of the standard tier with the executable `current`.
pub(super) fn run(workspace: &Workspace, source: &Source, current: &Path) -> Result<(), String> {
    let executable = source.program_tests()?;
    let is_standard = |reason: &str| Conditions::parse(reason).is_ok_and(|it| it.tier == Tier::Standard);
    let tests =
        executable.tests()?.into_iter().filter(|(_, ignored)| ignored.as_deref().is_none_or(is_standard));
    let tests: Vec<String> = tests.map(|(name, _)| name).collect();
    let supervisor = Supervisor::new(workspace, "compat tests", Some(TIMEOUT))?;
    let run = |tests: &[String]| executable.run(tests, THREADS, &supervisor);

    let together = with_program(&source.program(), current, || run(&tests))?;
    print!("{}", together.failures());

    // A failure may come from the other tests in the process, so each is confirmed alone.
    let mut different = Vec::new();
    let mut skipped = 0;
    for name in together.not_passed(&tests) {
        let test = std::slice::from_ref(name);
        let passes = || run(test).not_passed(test).is_empty();
        if with_program(&source.program(), current, passes)? {
            println!("{name} has failed beside the other tests, but passes alone");
        } else if passes() {
            different.push(name.clone());
        } else {
            println!("SKIPPED {name}: fails with the released executable too; see above for what it lacks");
            skipped += 1;
        }
    }

    let same = tests.len() - different.len() - skipped;
    println!("of the released tests, {same} pass, {} differ, and {skipped} cannot run here", different.len());
    if same == 0 {
        return Err("no released test has passed".to_owned());
    }

    let changelog = fs::read_to_string(workspace.root.join("CHANGELOG.md"));
    judge(&different, DIFFERENCES, &changelog.map_err(|error| format!("cannot read CHANGELOG.md: {error}"))?)
}

/// Calls `work` while `program` is at `path`, which is compiled into the released tests.
fn with_program<T>(path: &Path, program: &Path, work: impl FnOnce() -> T) -> Result<T, String> {
    let aside = path.with_extension("released");
    let failed = |error| format!("cannot replace {}: {error}", path.display());

    // The file is a hard link into cargo's cache, so it must not be overwritten. An interrupted run leaves another such
    // link at `aside`, and `rename` would then do nothing.
    let _ = fs::remove_file(&aside);
    fs::rename(path, &aside).map_err(failed)?;
    fs::copy(program, path).map_err(failed)?;
    let result = work();
    fs::rename(&aside, path).map_err(failed)?;
    Ok(result)
}

/// Checks that each test in `different` has an acceptable reason in `known`.
fn judge(different: &[String], known: &[(&str, Difference)], changelog: &str) -> Result<(), String> {
    let unreleased = changelog.split("\n## ").nth(1).unwrap_or_default();

    let mut problems = Vec::new();
    for name in different {
        match known.iter().find(|(known, _)| known == name) {
            Some((_, Difference::Wording)) => {}
            Some((_, Difference::Correction(text) | Difference::Addition(text))) => {
                if !unreleased.contains(text) {
                    problems.push(format!("{name}: the changelog's first section lacks {text:?}"));
                }
            }
            None => problems.push(format!("{name}: passes only with the released executable")),
        }
    }

    if problems.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{}\nRestore the released behavior. If the difference is only wording, a correction or an addition, add the test to \
         DIFFERENCES in {}",
        problems.join("\n"),
        file!()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_executable_survives_an_interrupted_run() {
        let directory = tempfile::tempdir().unwrap();
        let [path, current] = ["phalanx", "current"].map(|name| directory.path().join(name));
        fs::write(&path, "released").unwrap();
        fs::write(&current, "current").unwrap();
        fs::hard_link(&path, path.with_extension("released")).unwrap();

        let read = || fs::read_to_string(&path).unwrap();
        assert_eq!([with_program(&path, &current, read).unwrap(), read()], ["current", "released"]);
    }

    #[test]
    fn only_wording_and_corrections_in_the_changelog_are_accepted() {
        let changelog = "# Changelog\n\n## 2\n\n- Sums are right.\n\n## 1\n\n- Counts are right.\n";
        let known = [
            ("table", Difference::Wording),
            ("sum", Difference::Correction("Sums are right")),
            ("count", Difference::Correction("Counts are right")),
        ];
        let accepts = |name: &str| judge(&[name.to_owned()], &known, changelog).is_ok();

        assert_eq!(["table", "sum", "count", "exit_code"].map(accepts), [true, true, false, false]);
    }
}
