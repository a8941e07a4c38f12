//! Runs a step's command, passing its output through and counting the tests that it reports.

use std::io::{BufRead, BufReader, IsTerminal, Read, Write, stderr, stdout};
use std::process::{Command as Process, ExitStatus, Stdio};
use std::thread;

use super::step::Command;
use super::tally::Tally;
use crate::Workspace;
use crate::cargo::cargo;

/// Runs a command that must succeed.
pub(super) fn run(command: &Command, workspace: &Workspace) -> Result<(), String> {
    let status = process(command, workspace).status();
    succeeded(status.map_err(|error| format!("cannot run cargo: {error}"))?)
}

/// Runs a test command and returns the counts of its test results. The command must succeed and run at least
/// one test. The counts are returned with an error too.
pub(super) fn run_tests(command: &Command, workspace: &Workspace) -> Result<Tally, (Tally, String)> {
    let mut process = process(command, workspace);
    if stderr().is_terminal() {
        // Force colours, because cargo sees only a pipe although its output ends up in a terminal.
        process.env("CARGO_TERM_COLOR", "always");
    }
    let (status, tally) = run_counting(&mut process)
        .map_err(|error| Tally::one_failed(format!("cannot run cargo: {error}")))?;
    evaluate(succeeded(status), tally)
}

fn process(command: &Command, workspace: &Workspace) -> Process {
    let mut process = cargo(&workspace.root);
    process.args(&command.arguments).envs(command.env.iter().copied()).stdin(Stdio::null());
    process
}

fn succeeded(status: ExitStatus) -> Result<(), String> {
    if status.success() { Ok(()) } else { Err(status.to_string()) }
}

/// Decides whether a test run passed. A run that failed without a failed test, for example on a compile
/// error, counts as one failure.
fn evaluate(status: Result<(), String>, tally: Tally) -> Result<Tally, (Tally, String)> {
    match status {
        Ok(()) if tally.failed > 0 => Err((tally, "tests failed".to_owned())),
        Ok(()) if tally.passed == 0 => Err((Tally { failed: 1, ..tally }, "no test ran".to_owned())),
        Ok(()) => Ok(tally),
        Err(reason) => Err((Tally { failed: tally.failed.max(1), ..tally }, reason)),
    }
}

/// Runs a process, forwarding its stdout and stderr while counting the test results in them.
fn run_counting(process: &mut Process) -> std::io::Result<(ExitStatus, Tally)> {
    let mut child = process.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let tally = thread::scope(|scope| {
        let err = scope.spawn(|| err.map(|err| forward(err, stderr())).unwrap_or_default());
        let out = out.map(|out| forward(out, stdout())).unwrap_or_default();
        out.plus(err.join().unwrap_or_default())
    });
    Ok((child.wait()?, tally))
}

/// Copies lines from `from` to `to`, and counts the test results in them. Write errors are ignored, so that a
/// closed reader does not stop the tests.
fn forward(from: impl Read, mut to: impl Write) -> Tally {
    let mut from = BufReader::new(from);
    let mut tally = Tally::default();
    let mut line = Vec::new();
    while from.read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
        let _ = to.write_all(&line).and_then(|()| to.flush());
        tally = tally.plus(Tally::of_line(&String::from_utf8_lossy(&line)));
        line.clear();
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &[u8] = b"running 2 tests\n\xFF\ntest result: ok. 2 passed; 0 failed; 0 ignored\n\
        test result: ok. 1 passed; 0 failed; 4 ignored";

    #[test]
    fn output_is_forwarded_and_counted() {
        let mut seen = Vec::new();
        let tally = forward(LINES, &mut seen);
        assert_eq!(seen, LINES);
        assert_eq!(tally, Tally { passed: 3, failed: 0, skipped: 4 });
    }

    #[test]
    fn run_without_tests_fails() {
        let ignored = Tally { skipped: 7, ..Tally::default() };
        let (tally, reason) = evaluate(Ok(()), ignored).expect_err("nothing was tested");
        assert_eq!(tally, Tally { passed: 0, failed: 1, skipped: 7 });
        assert_eq!(reason, "no test ran");
    }

    #[test]
    fn compile_error_counts_as_a_failure() {
        let (tally, _) =
            evaluate(Err("exit code 101".to_owned()), Tally::default()).expect_err("the run failed");
        assert_eq!(tally.failed, 1);
    }

    #[test]
    fn failed_tests_are_counted_once() {
        let both = Tally { passed: 5, failed: 2, skipped: 0 };
        assert_eq!(evaluate(Err("exit code 100".to_owned()), both), Err((both, "exit code 100".to_owned())));
        assert!(evaluate(Ok(()), both).is_err(), "a failed test fails the run, whatever the exit code");
        assert!(evaluate(Ok(()), Tally::ONE_PASSED).is_ok());
    }

    #[test]
    fn real_process_is_counted() {
        let workspace = Workspace::load().expect("the tests run inside the workspace");
        let mut process = process(&Command::cargo("--version"), &workspace);
        let (status, tally) = run_counting(&mut process).expect("cargo is available");
        assert!(status.success());
        assert_eq!(tally, Tally::default());
    }
}
