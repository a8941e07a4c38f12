//! Writes program output and binary values: unchanged to files and pipes, and escaped on a terminal unless
//! `--raw` is given.

use std::io::{self, IsTerminal, Write};

use super::end_if_gone;
use super::visible::{self, Pieces};
use crate::exit::Failure;

/// The option that disables escaping on a terminal
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct RawArguments {
    /// Do not escape control characters on a terminal, so that colors and cursor movements take effect.
    /// Output to files and pipes is never escaped
    #[arg(long)]
    pub(crate) raw: bool,
}

/// Writes untrusted bytes and a newline, and exits on a closed pipe as
/// [`print_while_read`](super::print_while_read) does. Without `--raw`, a terminal gets exactly one escaped
/// line.
pub(crate) fn print_line_while_read(line: &[u8], raw: RawArguments) -> Result<(), Failure> {
    let is_exact = raw.raw || !io::stdout().is_terminal();
    let mut shown = if is_exact { line.to_vec() } else { visible::bytes(line).into_bytes() };
    shown.push(b'\n');
    end_if_gone(write(io::stdout().lock(), None, &shown))
}

/// Writes untrusted bytes to standard output and standard error.
#[derive(Debug)]
pub(crate) struct RawOutput {
    /// The escaper for standard output. `None` if bytes are written unchanged.
    out: Option<Pieces>,
    err: Option<Pieces>,
}

impl RawOutput {
    /// Creates a writer. If `is_raw` is set, a terminal also gets the bytes unescaped.
    pub(crate) fn new(is_raw: bool) -> Self {
        let pieces = |is_terminal: bool| (is_terminal && !is_raw).then(Pieces::default);
        Self { out: pieces(io::stdout().is_terminal()), err: pieces(io::stderr().is_terminal()) }
    }

    pub(crate) fn write_out(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(io::stdout().lock(), self.out.as_mut(), bytes)
    }

    #[cfg_attr(
        not(any(feature = "process", feature = "docker")),
        allow(dead_code, reason = "only remote programs write to standard error")
    )]
    pub(crate) fn write_err(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(io::stderr().lock(), self.err.as_mut(), bytes)
    }

    /// Writes the bytes that were held back because they could have continued in the next chunk.
    pub(crate) fn end(&mut self) -> io::Result<()> {
        let rest = |pieces: &mut Option<Pieces>| pieces.as_mut().map(Pieces::end).unwrap_or_default();
        let (out, err) = (rest(&mut self.out), rest(&mut self.err));
        write(io::stdout().lock(), None, out.as_bytes())?;
        write(io::stderr().lock(), None, err.as_bytes())
    }
}

fn write(mut to: impl Write, pieces: Option<&mut Pieces>, bytes: &[u8]) -> io::Result<()> {
    match pieces {
        Some(pieces) => to.write_all(pieces.next(bytes).as_bytes())?,
        None => to.write_all(bytes)?,
    }
    to.flush()
}
