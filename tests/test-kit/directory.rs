//! A temporary directory for tests that run other programs in it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::wait::poll;

const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A temporary directory that leaves nothing behind. On drop, it kills the processes that still run in it, such as
/// the tasks of a killed agent. Unlike a [`TempDir`], it also deletes read-only subdirectories.
#[derive(Debug)]
pub struct TestDirectory(TempDir);

impl TestDirectory {
    /// Creates an empty directory.
    #[expect(clippy::new_without_default, reason = "creates a directory")]
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("the temporary directory should be writable"))
    }

    /// Keeps the directory until this process exits, for a fixture in a `static`, which is never dropped.
    pub fn keep_until_exit(self) -> PathBuf {
        // The child waits until its input closes. It retries because the fixture's programs may still be exiting.
        let script = r#"read _; for _ in 1 2 3 4 5; do chmod -R u+rwX "$0"; rm -rf "$0" && break; done"#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(self.path());
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let cleaner = command.spawn().expect("the shell should start");

        let path = self.path().to_owned();
        std::mem::forget((self, cleaner));
        path
    }

    /// Returns the directory's absolute path.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    fn remove(&self) -> Result<(), String> {
        let Ok(path) = self.path().canonicalize() else { return Ok(()) };
        let killed = kill_processes_in(&path);
        if killed > 0 {
            return Err(format!("{killed} processes run in it"));
        }

        fs::remove_dir_all(&path).map_err(|error| {
            let _ = Command::new("chmod").args(["-R", "u+rwX"]).arg(&path).output();
            error.to_string()
        })
    }
}

impl AsRef<Path> for TestDirectory {
    fn as_ref(&self) -> &Path {
        self.path()
    }
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        let what = format!("{} is deleted", self.path().display());
        if let Err(error) = poll(REMOVAL_TIMEOUT, &what, || self.remove()) {
            eprintln!("{error}");
        }
    }
}

/// Kills the processes whose working directory is within `directory`, and returns their number. Spares those that
/// are older than this process, such as the shell of a developer who is inspecting the directory.
#[cfg(target_os = "linux")]
fn kill_processes_in(directory: &Path) -> usize {
    use rustix::process::{Pid, Signal, getpid, kill_process};

    let start_time = |pid: Pid| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse::<u64>().ok()
    };
    let is_inside =
        |pid: Pid| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|it| it.starts_with(directory));

    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let mut killed = 0;
    for pid in pids {
        if pid != getpid() && is_inside(pid) && start_time(pid) >= start_time(getpid()) {
            killed += usize::from(kill_process(pid, Signal::KILL).is_ok());
        }
    }
    killed
}

#[cfg(not(target_os = "linux"))]
fn kill_processes_in(_directory: &Path) -> usize {
    0
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;
    use crate::{Process, shell};

    #[test]
    fn drop_removes_processes_and_read_only_directories() {
        let directory = TestDirectory::new();
        let path = directory.path().to_owned();
        shell(&format!("cd '{}'; mkdir -p a/b; chmod 500 a", path.display())).unwrap();
        let mut inside = Process::spawn(Command::new("sleep").arg("600").current_dir(&path)).unwrap();
        let mut outside = Process::spawn(Command::new("sleep").arg("600")).unwrap();

        drop(directory);
        assert!(!path.exists());
        assert_eq!(inside.wait_for_exit(REMOVAL_TIMEOUT).unwrap().signal(), Some(9));
        assert_eq!(outside.try_wait().unwrap(), None);
    }
}
