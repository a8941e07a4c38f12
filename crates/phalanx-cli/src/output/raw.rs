//! Writes program output and binary values: unchanged to files and pipes, and escaped on a terminal unless
//! `--raw` is given.

use std::io::{self, IsTerminal, Write};

use super::escape::{self, StreamEscaper};
use super::exit_on_broken_pipe;
use crate::exit::Failure;

/// The option that disables escaping on a terminal
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct RawArguments {
    /// Do not escape control characters on a terminal, so that colors and cursor movements take effect.
    /// Output to files and pipes is never escaped
    #[arg(long)]
    pub(crate) raw: bool,
}

/// Writes untrusted bytes and a newline to standard output. Like
/// [`print_while_read`](super::print_while_read), exits the process if the output pipe is closed. On a
/// terminal, the bytes are escaped so that they form exactly one line, unless `--raw` is given.
pub(crate) fn print_line_while_read(line: &[u8], raw: RawArguments) -> Result<(), Failure> {
    let is_exact = raw.raw || !io::stdout().is_terminal();
    let mut shown = if is_exact { line.to_vec() } else { escape::bytes(line).into_bytes() };
    shown.push(b'\n');
    exit_on_broken_pipe(write(io::stdout().lock(), None, &shown))
}

/// Writes untrusted bytes to standard output and standard error.
#[derive(Debug)]
pub(crate) struct RawOutput {
    /// The escaper for standard output. `None` if bytes are written unchanged.
    out: Option<StreamEscaper>,
    err: Option<StreamEscaper>,
}

impl RawOutput {
    /// Creates a writer. If `is_raw` is set, a terminal also gets the bytes unescaped.
    pub(crate) fn new(is_raw: bool) -> Self {
        let escaper = |is_terminal: bool| (is_terminal && !is_raw).then(StreamEscaper::default);
        Self { out: escaper(io::stdout().is_terminal()), err: escaper(io::stderr().is_terminal()) }
    }

    pub(crate) fn write_out(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(io::stdout().lock(), self.out.as_mut(), bytes)
    }

    pub(crate) fn write_err(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(io::stderr().lock(), self.err.as_mut(), bytes)
    }

    /// Writes any bytes that were held back from the last chunk because they might have been the start of a
    /// sequence that continues in the next one.
    pub(crate) fn end(&mut self) -> io::Result<()> {
        let rest = |escaper: &mut Option<StreamEscaper>| {
            escaper.as_mut().map(StreamEscaper::end).unwrap_or_default()
        };
        let (out, err) = (rest(&mut self.out), rest(&mut self.err));
        write(io::stdout().lock(), None, out.as_bytes())?;
        write(io::stderr().lock(), None, err.as_bytes())
    }
}

fn write(mut to: impl Write, escaper: Option<&mut StreamEscaper>, bytes: &[u8]) -> io::Result<()> {
    match escaper {
        Some(escaper) => to.write_all(escaper.next(bytes).as_bytes())?,
        None => to.write_all(bytes)?,
    }
    to.flush()
}
