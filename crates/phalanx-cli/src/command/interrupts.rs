//! Handles the signals that would otherwise terminate the CLI.

use std::future::poll_fn;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{Exit, Failure};
use crate::ignored_signals::is_ignored;

/// Handlers for SIGINT, SIGTERM, SIGQUIT and SIGHUP. Once they are installed, those signals no longer terminate
/// the CLI. A signal that was ignored when the CLI started, for example under `nohup`, stays ignored.
pub(crate) struct Interrupts(Vec<(SignalKind, Signal)>);

impl Interrupts {
    pub(crate) fn listen() -> Result<Self, Failure> {
        let kinds =
            [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::quit(), SignalKind::hangup()];
        let handled = kinds.into_iter().filter(|kind| !is_ignored(*kind));
        let listen = |kind| signal(kind).map(|signal| (kind, signal)).map_err(Failure::failed);
        handled.map(listen).collect::<Result<_, _>>().map(Self)
    }

    /// Waits for the next signal and returns its number. Cancellation safe.
    pub(crate) async fn next(&mut self) -> i32 {
        poll_fn(|cx| {
            let mut handlers = self.0.iter_mut();
            let received =
                handlers.find_map(|(kind, signal)| signal.poll_recv(cx).is_ready().then_some(*kind));
            received.map_or(Poll::Pending, |kind| Poll::Ready(kind.as_raw_value()))
        })
        .await
    }
}

/// Returns a failure with the exit code that a shell reports for a signal.
pub(crate) fn signalled(signal: i32, message: &str) -> Failure {
    Failure::new(Exit::Program(128 + (signal & 0x7f) as u8), message)
}
