//! Turns a program's exit into its task's result.

use std::time::Duration;

use phalanx_jobs::TaskContext;
use rustix::io::Errno;

use super::protocol::{Ended, Expiry};
use crate::compat::os_error;
use crate::output::OUT_OF_MEMORY;
use crate::process::class::{Finished, InForce, Means, Process, ProcessError};
use crate::timeout;

const LEASE_EXPIRED: &str = "its stop-after lease expired, because no control node renewed it";

/// Returns the task's result for a program that has exited. If the program was required to succeed but
/// failed, the details are written to the task's log, because the job supervisor sees only that log.
pub(super) async fn finish(
    cx: &TaskContext<Process>,
    ended: Ended,
    mut must_succeed: bool,
) -> Result<Finished, ProcessError> {
    match ended.expiry {
        Some(Expiry::Timeout { timeout_ms }) => {
            return fail(cx, ended, &timeout::reason(Duration::from_millis(timeout_ms))).await;
        }
        Some(Expiry::Lease) => {
            // The task counts as stopped, as if the worker had stopped it, so exit code 0 is not a success.
            cx.note_stopping().await;
            cx.explain_end(LEASE_EXPIRED).await;
            must_succeed = false;
        }
        None => {}
    }
    let finished = finished(ended);
    cx.program_ended(finished.exit.into()).await;
    if finished.out_of_memory && !finished.exit.is_success() {
        cx.explain_end(OUT_OF_MEMORY).await;
    }
    let result = check_exit(finished, must_succeed);
    if let Err(ProcessError::ExitedBadly(finished)) = &result {
        for line in &finished.last_lines {
            cx.log(line).await;
        }
        cx.log(format!("the program ended: {}", finished.exit)).await;
    }
    result
}

/// Fails a task whose program was stopped because of a failed health check or a timeout. The task reports
/// `why` instead of the program's exit status.
pub(super) async fn fail(
    cx: &TaskContext<Process>,
    ended: Ended,
    why: &str,
) -> Result<Finished, ProcessError> {
    let finished = finished(ended);
    for line in &finished.last_lines {
        cx.log(line).await;
    }
    crate::explain::explain_failure(cx, why).await;
    Err(ProcessError::ExitedBadly(Box::new(finished)))
}

/// Returns the message shown to operators when the disk error `error` has left a gap in a program's log.
pub(super) fn incomplete_log_message(error: &str) -> String {
    match os_error::quoted_in(error).and_then(|error| Errno::from_io_error(&error)) == Some(Errno::NOSPC) {
        true => "some output is missing from the log because the worker's disk is full: free some space"
            .to_owned(),
        false => format!("some output could not be written to the worker's disk: {error}"),
    }
}

/// Returns the reason shown to operators for a task that ends with this error, or `None` if the exit status
/// is more informative.
pub(super) fn end_reason(error: &ProcessError) -> Option<String> {
    match error {
        ProcessError::ExitedBadly(_) | ProcessError::ShuttingDown => None,
        ProcessError::SupervisorLost(_) => Some(error.to_string()),
        error => Some(format!("not started: {error}")),
    }
}

/// Returns a hint for operators if a program failed and its memory limit was enforced by limiting its address
/// space, not by a cgroup.
pub(super) fn address_space_hint(
    in_force: &InForce,
    ended: &Result<Finished, ProcessError>,
) -> Option<String> {
    let is_bad = match ended {
        Ok(finished) => !finished.exit.is_success(),
        Err(error) => matches!(error, ProcessError::ExitedBadly(_)),
    };
    let bytes = in_force.limits.memory_bytes.filter(|_| is_bad && in_force.memory == Means::Rlimit)?;
    Some(format!(
        "the address space of each process was limited to {bytes} bytes because no cgroup enforces the \
         memory limit; some programs reserve far more than they use"
    ))
}

/// Converts the supervisor's exit report into the task's output.
fn finished(ended: Ended) -> Finished {
    let Ended { exit, stdout_bytes, stderr_bytes, last_lines, out_of_memory, .. } = ended;
    Finished { exit, last_lines, stdout_bytes, stderr_bytes, out_of_memory }
}

fn check_exit(finished: Finished, must_succeed: bool) -> Result<Finished, ProcessError> {
    match must_succeed && !finished.exit.is_success() {
        true => Err(ProcessError::ExitedBadly(Box::new(finished))),
        false => Ok(finished),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::class::{Exit, Limits};

    #[test]
    fn full_disk_message_suggests_freeing_space() {
        let message = |errno: Errno| incomplete_log_message(&std::io::Error::from(errno).to_string());
        assert!(message(Errno::NOSPC).ends_with("free some space"));
        assert!(message(Errno::IO).contains("os error 5"));
    }

    #[test]
    fn address_space_hint_appears_only_on_failure_under_rlimit() {
        let limits = Limits { memory_bytes: Some(9), ..Limits::default() };
        let nothing = Means::Nothing;
        let held =
            |memory| InForce { limits, memory, processes: nothing, cpu_percent: nothing, others: nothing };
        let ended = |code| {
            let exit = Exit::Code(code);
            Ok(Finished {
                exit,
                last_lines: Vec::new(),
                stdout_bytes: 0,
                stderr_bytes: 0,
                out_of_memory: false,
            })
        };
        assert!(
            address_space_hint(&held(Means::Rlimit), &ended(133)).unwrap().contains("limited to 9 bytes")
        );
        assert_eq!(address_space_hint(&held(Means::Rlimit), &ended(0)), None);
        assert_eq!(address_space_hint(&held(Means::Cgroup), &ended(133)), None);
    }

    #[test]
    fn exit_status_fails_task_only_with_must_succeed() {
        let end = |exit| Finished {
            exit,
            last_lines: vec!["x".into()],
            stdout_bytes: 2,
            stderr_bytes: 0,
            out_of_memory: false,
        };
        for exit in [Exit::Code(0), Exit::Code(7), Exit::Signal(15)] {
            assert_eq!(check_exit(end(exit), false), Ok(end(exit)));
        }
        assert_eq!(check_exit(end(Exit::Code(0)), true), Ok(end(Exit::Code(0))));
        for exit in [Exit::Code(7), Exit::Signal(15)] {
            assert_eq!(check_exit(end(exit), true), Err(ProcessError::ExitedBadly(Box::new(end(exit)))));
        }
    }
}
