//! Measures the CPU time of steps and tests. Unlike elapsed time, CPU time excludes the waits for other steps.
//!
//! A command's time includes every descendant that its parent waited for, and so omits daemons and orphans.

use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use crate::Workspace;

/// The number of tests in the report.
const COSTLIEST: usize = 30;

/// A file in `target/cpu-time` to which commands append their CPU time.
pub(super) struct CpuLog {
    script: PathBuf,
    path: PathBuf,
}

impl CpuLog {
    pub(super) fn new(workspace: &Workspace, name: &str) -> Self {
        Self {
            script: workspace.root.join("xtask/src/test/cpu-time.sh"),
            path: workspace.target.join("cpu-time").join(name),
        }
    }

    /// Returns the log that has a line for each test.
    pub(super) fn of_tests(workspace: &Workspace) -> Self {
        Self::new(workspace, "each-test")
    }

    /// Creates the file, or empties it.
    pub(super) fn reset(&self) -> Result<(), String> {
        let directory = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        let written = directory.and_then(|()| fs::write(&self.path, ""));
        written.map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }

    /// Returns a command line that runs and measures its further arguments.
    pub(super) fn wrapper(&self) -> [String; 3] {
        ["bash".to_owned(), self.script.display().to_string(), self.path.display().to_string()]
    }

    /// Returns the seconds of all commands, or `None` if none was measured.
    pub(super) fn total(&self) -> Option<f64> {
        entries(&fs::read_to_string(&self.path).ok()?).map(|(seconds, _)| seconds).reduce(|a, b| a + b)
    }

    /// Lists the costliest tests that took at least a second.
    pub(super) fn report(&self) -> String {
        report(&fs::read_to_string(&self.path).unwrap_or_default())
    }
}

fn entries(log: &str) -> impl Iterator<Item = (f64, &str)> {
    log.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ' ');
        // The shell uses the locale's decimal separator.
        let mut seconds = || fields.next()?.replace(',', ".").parse::<f64>().ok();
        Some((seconds()? + seconds()?, fields.next()?.trim()))
    })
}

fn report(log: &str) -> String {
    let mut tests: Vec<_> = entries(log).filter(|(seconds, _)| *seconds >= 1.0).collect();
    if tests.is_empty() {
        return String::new();
    }
    tests.sort_by(|a, b| b.0.total_cmp(&a.0));
    let mut text = "The costliest tests, by CPU time\n".to_owned();
    for (seconds, name) in tests.into_iter().take(COSTLIEST) {
        let _ = writeln!(text, "{seconds:>7.1} s  {name}");
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_ranked_by_user_and_system_time() {
        let log = "2.0 0.1 lib busy\nline 4: Killed\n0.1 0.1 lib cheap\n1,5 1,5 suite forks\n";
        let ranked = "    3.0 s  suite forks\n    2.1 s  lib busy\n\n";
        assert_eq!(report(log).split_once('\n').unwrap().1, ranked);
    }
}
