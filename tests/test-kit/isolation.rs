//! Keeps apart the tests that run as threads of one process.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::directory::TestDirectory;
use crate::output::CommandOutput;
use crate::process::Process;
use crate::watchdog::test_timeout;

/// The name of the test that this process was started for.
const OWN_PROCESS_VARIABLE: &str = "TEST_KIT_OWN_PROCESS";

/// Runs the current test again in a process that runs no other test, and that has its own `HOME`. Returns `true`
/// once the test has passed there, so the caller must then return. Returns `false` in that new process.
///
/// Call this function first in a test that changes or measures the state of the process, or that calls code which
/// writes to the user's cache. Also call it if a socket must be closed as soon as it is dropped, because a child
/// that another test is starting holds a copy of every file descriptor until its `exec`.
#[must_use]
#[track_caller]
pub fn rerun_in_own_process() -> bool {
    if std::env::var_os(OWN_PROCESS_VARIABLE).is_some() {
        return false;
    }

    let thread = std::thread::current();
    let name = thread.name().expect("libtest should name the thread after its test");
    let mut command = Command::new(std::env::current_exe().expect("the test executable should have a path"));
    command.args(["--exact", name, "--include-ignored", "--nocapture"]);
    command.env(OWN_PROCESS_VARIABLE, name).stdin(Stdio::null());
    let home = TestDirectory::new();
    set_home(&mut command, home.path());

    let output = CommandOutput::within(test_timeout(), &mut command).expect(name);
    assert!(output.code == 0 && output.out.contains("ok. 1 passed"), "{output}");
    print!("{}", output.out);
    true
}

/// Makes `command` keep the user's files in `home`, whichever directories the developer has configured.
pub fn set_home(command: &mut Command, home: &Path) {
    command.env("HOME", home);
    for name in ["XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME"] {
        command.env_remove(name);
    }
}

/// Creates or replaces a file with the mode 0755, which can be executed at once.
///
/// A child process writes the file. If this process did, a child that another test is starting could inherit the
/// open file, and executing it would fail with `ETXTBSY`.
#[track_caller]
pub fn write_executable(path: impl AsRef<Path>, content: impl AsRef<[u8]>) {
    let mut command = Command::new("sh");
    command.args(["-c", "cat > \"$0\" && chmod 755 \"$0\""]).arg(path.as_ref());
    let mut writer = Process::spawn(command.stdin(Stdio::piped())).expect("the shell should start");

    let written = writer.stdin.as_mut().expect("stdin is piped").write_all(content.as_ref());
    let status = writer.output().expect("the shell should exit").status;
    assert!(written.is_ok() && status.success(), "cannot write {}", path.as_ref().display());
}

/// Raises the soft limit on open files to the hard limit. The usual 1,024 are too few for parallel tests that each
/// run a cluster.
pub fn raise_open_file_limit() {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        let limit = getrlimit(Resource::Nofile);
        // macOS rejects an unlimited value, and the old limit then stays.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the test has failed")]
    fn failure_in_own_process_fails_the_test() {
        // A panic would satisfy `should_panic` in the child. An early exit must not count as a pass either.
        if !rerun_in_own_process() {
            println!("the test has failed");
            std::process::exit(0);
        }
    }

    #[test]
    fn executables_run_while_other_threads_start_children() {
        let directory = TestDirectory::new();
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let path = directory.path().join(thread.to_string());
                scope.spawn(move || {
                    for _ in 0..10 {
                        write_executable(&path, "#!/bin/sh\nexit 3\n");
                        CommandOutput::of(&mut Command::new(&path)).unwrap().exits_with(3);
                    }
                });
            }
        });
    }
}
