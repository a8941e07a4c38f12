//! Measures the CPU time of a command. Unlike elapsed time, CPU time excludes the waits for other steps.
//!
//! A command's time includes every descendant that its parent waited for, and so omits daemons and orphans.

use std::ffi::OsStr;
use std::fs;
use std::path::PathBuf;
use std::process::Command as Process;

use crate::Workspace;

/// Runs its arguments after the first, and appends their user time and system time to the file in the first.
const SCRIPT: &str = r#"TIMEFORMAT="%U %S"; { time "${@:2}" 2>&3 3>&-; } 3>&2 2>> "$1""#;

/// A file in `target/cpu-time` to which commands append their CPU time.
pub(crate) struct CpuLog(PathBuf);

impl CpuLog {
    /// Creates the log of the step `name`, or empties it.
    pub(crate) fn new(workspace: &Workspace, name: &str) -> Result<Self, String> {
        let directory = workspace.target.join("cpu-time");
        let path = directory.join(name.replace([' ', ':'], "-"));

        let written = fs::create_dir_all(directory).and_then(|()| fs::write(&path, ""));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok(Self(path))
    }

    /// Returns a command that runs and measures `program`.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Process {
        let mut process = Process::new("bash");
        process.args(["-c", SCRIPT, "bash"]).arg(&self.0).arg(program);
        process
    }

    /// Returns the seconds of all commands, or `None` if none was measured.
    pub(super) fn total(&self) -> Option<f64> {
        total(&fs::read_to_string(&self.0).ok()?)
    }
}

fn total(log: &str) -> Option<f64> {
    // The shell uses the locale's decimal separator.
    let seconds = |field: &str| field.replace(',', ".").parse::<f64>().ok();
    let of_line = |line: &str| {
        let (user, system) = line.split_once(' ')?;
        Some(seconds(user)? + seconds(system)?)
    };
    log.lines().filter_map(of_line).reduce(|a, b| a + b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_add_up() {
        assert_eq!(total("2.0 0.5\nline 4: Killed\n1,5 1,5\n"), Some(5.5));
        assert_eq!(total(""), None);
    }
}
