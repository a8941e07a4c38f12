//! Runs a step's command, passing its output through and counting the tests that it reports.

use std::io::{self, BufRead, BufReader, IsTerminal, Read, Seek, Write, stderr, stdout};
use std::process::Command as Process;

use super::step::{Command, Lane};
use super::summary::Outcome;
use super::supervisor::Supervisor;
use super::tally::Tally;
use crate::Workspace;
use crate::cargo::{cargo_program, without_package_variables};

/// The niceness of background steps. A higher one would starve them on a machine that has other work.
const NICENESS: &str = "5";

/// Runs a command. Returns whether it succeeded, and the counts of the test results in its output.
pub(super) fn run(
    command: &Command,
    lane: Lane,
    supervisor: &Supervisor,
    workspace: &Workspace,
) -> (Result<(), String>, Tally) {
    let process = process(command, lane, supervisor, workspace);
    let is_buffered = matches!(lane, Lane::Side | Lane::Background) || supervisor.has_timeout();
    let result =
        if is_buffered { run_buffered(process, supervisor) } else { run_streaming(process, supervisor) };
    result.unwrap_or_else(|error| (Err(format!("cannot run {command}: {error}")), Tally::default()))
}

fn process(command: &Command, lane: Lane, supervisor: &Supervisor, workspace: &Workspace) -> Process {
    let (program, arguments) = match command.arguments.split_first() {
        // `cargo xtask` would wait for the other lane's build, which locks the target directory.
        Some((first, rest)) if first == "xtask" => (workspace.target.join("debug/xtask").into(), rest),
        Some((first, rest)) if first == "sh" => (first.into(), rest),
        _ => (cargo_program(), &command.arguments[..]),
    };

    let mut process = supervisor.command("nice", None);
    process.args(["-n", if lane == Lane::Background { NICENESS } else { "0" }]).arg(program);
    without_package_variables(&mut process).current_dir(&workspace.root);
    process.args(arguments).envs(command.env.iter().cloned());
    if stderr().is_terminal() {
        // Force colours, because cargo sees only a pipe although its output ends up in a terminal.
        process.env("CARGO_TERM_COLOR", "always");
    }
    process
}

/// Decides whether a test run passed. A run that failed without a failed test, for example on a compile
/// error, counts as one failure.
pub(super) fn evaluate((status, tally): (Result<(), String>, Tally)) -> Outcome {
    match status {
        Ok(()) if tally.failed > 0 => Outcome::Failed(tally, "tests failed".to_owned()),
        Ok(()) if tally.passed == 0 => {
            Outcome::Failed(Tally { failed: 1, ..tally }, "no test ran".to_owned())
        }
        Ok(()) => Outcome::Passed(tally),
        Err(reason) => Outcome::Failed(Tally { failed: tally.failed.max(1), ..tally }, reason),
    }
}

/// Runs a process, and prints its output when it has ended. The output goes to a file, because a pipe would stay open for as
/// long as any daemon that a test has left behind.
fn run_buffered(mut process: Process, supervisor: &Supervisor) -> io::Result<(Result<(), String>, Tally)> {
    let mut log = tempfile::tempfile()?;
    let child = process.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
    let result = supervisor.wait(child)?;

    log.rewind()?;
    Ok((result, forward(log, stdout().lock())))
}

/// Runs a process, and prints its output as it arrives.
fn run_streaming(mut process: Process, supervisor: &Supervisor) -> io::Result<(Result<(), String>, Tally)> {
    let (reader, writer) = io::pipe()?;
    let child = process.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the pipe's write end, which would keep the reader from seeing the end of the output.
    drop(process);
    let tally = forward(reader, stdout());
    Ok((supervisor.wait(child)?, tally))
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
        let expected = Outcome::Failed(Tally { passed: 0, failed: 1, skipped: 7 }, "no test ran".to_owned());
        assert_eq!(evaluate((Ok(()), ignored)), expected);
    }

    #[test]
    fn compile_error_counts_as_a_failure() {
        let outcome = evaluate((Err("exit code 101".to_owned()), Tally::default()));
        assert!(matches!(outcome, Outcome::Failed(Tally { failed: 1, .. }, _)));
    }

    #[test]
    fn failed_tests_are_counted_once() {
        let both = Tally { passed: 5, failed: 2, skipped: 0 };
        assert_eq!(
            evaluate((Err("exit code 100".to_owned()), both)),
            Outcome::Failed(both, "exit code 100".to_owned())
        );
        assert!(matches!(evaluate((Ok(()), both)), Outcome::Failed(..)), "the exit code does not matter");
        assert_eq!(evaluate((Ok(()), Tally::ONE_PASSED)), Outcome::Passed(Tally::ONE_PASSED));
    }

    #[test]
    fn exit_status_and_cpu_time_are_reported_in_every_lane() {
        let workspace = Workspace::load().expect("the tests run inside the workspace");
        for lane in [Lane::Foreground, Lane::Background] {
            let supervisor = Supervisor::new(&workspace, "self-test", None).unwrap();
            assert_eq!(
                run(&Command::cargo("--version"), lane, &supervisor, &workspace),
                (Ok(()), Tally::default())
            );
            assert!(run(&Command::cargo("--no-such-flag"), lane, &supervisor, &workspace).0.is_err());
            assert!(supervisor.cpu_seconds().is_some());
        }
    }
}
