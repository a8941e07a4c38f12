//! Forwards the signals that the CLI receives to a remote program or container.

use std::time::Duration;

use tokio::time::timeout;

use crate::command::interrupts::Interrupts;
use crate::exit::{Exit, Failure};

/// The exit code after an interrupt: 128 plus the number of SIGINT, as in shells.
const INTERRUPTED: u8 = 130;

/// Timeout for killing the remote program when the CLI exits.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for delivering a forwarded signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A remote program or container to which signals can be forwarded.
pub(crate) trait Interruptible {
    /// Sends a signal, and returns whether it was delivered.
    fn interrupt(&self, signal: i32) -> impl Future<Output = bool>;

    /// Kills the program or container, and returns whether its worker acknowledged that.
    fn force_stop(&self) -> impl Future<Output = bool>;
}

/// Forwards the first signal to the program. A second signal kills the program, and returns the failure with
/// which the CLI exits.
pub(crate) async fn forward_signals(program: &impl Interruptible, interrupts: &mut Interrupts) -> Failure {
    let mut was_signalled = false;
    loop {
        let signal = interrupts.next().await;
        if std::mem::replace(&mut was_signalled, true) {
            // If the kill is not acknowledged either, warn that the program may still be running.
            return match timeout(KILL_TIMEOUT, program.force_stop()).await {
                Ok(true) => interrupted("the program was killed"),
                _ => interrupted("the worker is not responding: the program may still be running"),
            };
        }
        let sending = timeout(SIGNAL_TIMEOUT, program.interrupt(signal));
        tokio::select! {
            biased;
            sent = sending => if sent != Ok(true) {
                errln!("phalanx: cannot deliver the signal; send it again to kill the program");
            },
            // A second signal must not wait for a response to the first that may never come.
            _ = interrupts.next() => {
                let _ = timeout(KILL_TIMEOUT, program.force_stop()).await;
                return interrupted("sent a request to kill the program");
            }
        }
    }
}

/// Returns the error to report when the CLI loses track of a remote program that it is attached to. Appends
/// `hint`, unless the failure already carries the program's exit code.
///
/// If the CLI's output pipe was closed, this also kills the remote program, just as SIGPIPE would kill a
/// local one.
pub(crate) async fn abandon(program: &impl Interruptible, failure: Failure, hint: &str) -> Failure {
    if failure.is_broken_pipe() {
        let _ = timeout(KILL_TIMEOUT, program.force_stop()).await;
        return failure;
    }
    if failure.is_program_exit() {
        return failure;
    }
    failure.wrap(|failure| format!("{failure}; {hint}"))
}

/// Returns the failure with which the CLI exits when the user interrupts it.
pub(crate) fn interrupted(message: &str) -> Failure {
    Failure::new(Exit::Program(INTERRUPTED), message)
}
