//! Puts the local terminal in raw mode for a remote program, so that every key is forwarded, and restores it
//! on exit.

use std::io::{self, IsTerminal};

use phalanx_drivers::process::{Run, TerminalSize};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::Failure;
use crate::output::Format;

/// The environment variable that tells the remote program the terminal's type.
const TERM_VARIABLE: &str = "TERM";

/// The local terminal in raw mode. Dropping it restores the previous mode.
pub(super) struct Terminal {
    saved_mode: Termios,
    resizes: Signal,
}

impl Terminal {
    /// Puts the terminal in raw mode. Both standard input and standard output must be terminals: with piped
    /// output, the CLI may exit abruptly when the pipe closes, which would leave the terminal in raw mode.
    pub(super) fn enter_raw_mode(format: Format) -> Result<Self, Failure> {
        if format == Format::Json {
            return Err(Failure::usage("-t cannot be combined with -o json"));
        }
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return Err(Failure::usage(
                "-t needs a terminal: omit it when input or output is a file or a pipe",
            ));
        }
        // Subscribe first, so that no resize is missed.
        let resizes = signal(SignalKind::window_change()).map_err(Failure::failed)?;
        let saved_mode = tcgetattr(io::stdin()).map_err(io::Error::from)?;
        let mut raw = saved_mode.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).map_err(io::Error::from)?;
        Ok(Self { saved_mode, resizes })
    }

    /// Returns `run` with a pseudo-terminal of the same type and size as the local terminal.
    pub(super) fn apply_to(&self, run: Run) -> Result<Run, Failure> {
        let mut run = run;
        if let Ok(kind) = std::env::var(TERM_VARIABLE) {
            run.environment.entry(TERM_VARIABLE.to_owned()).or_insert(kind);
        }
        run.terminal = Some(size()?);
        Ok(run)
    }

    /// Waits until the terminal is resized, and returns its new size. Cancellation safe.
    pub(super) async fn resized(&mut self) -> TerminalSize {
        loop {
            self.resizes.recv().await;
            if let Ok(size) = size() {
                return size;
            }
        }
    }
}

fn size() -> io::Result<TerminalSize> {
    let size = tcgetwinsize(io::stdout())?;
    Ok(TerminalSize { rows: size.ws_row, columns: size.ws_col })
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // A terminal that has been closed does not need to be restored.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.saved_mode);
    }
}
