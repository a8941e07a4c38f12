//! The CLI's output: data goes to standard output as tables or JSON, and everything else to standard error.
//!
//! All output passes through this module, so that untrusted text cannot control the terminal. [`escape`]
//! makes control characters visible, JSON output escapes them, and [`RawOutput`] handles binary data. Only
//! this module writes escape sequences, and only its own.

#[macro_use]
pub(crate) mod errors;
pub(crate) mod escape;
pub(crate) mod events;
pub(crate) mod owner;
mod raw;
#[cfg(test)]
pub(crate) mod samples;
mod table;
pub(crate) mod task;

use std::io::{self, ErrorKind, IsTerminal, Write};

use clap::ValueEnum;
pub(crate) use phalanx_operator::forms::plural;
use rustix::termios::tcgetwinsize;
use serde::Serialize;
use serde_json::json;

pub(crate) use phalanx_operator::forms::instance_name;
pub(crate) use raw::RawOutput;
pub(crate) use raw::{RawArguments, print_line_while_read};
pub(crate) use table::Table;

use crate::exit::Failure;

/// The output format of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    #[default]
    Table,
    /// Machine-readable JSON; keys may be added, but never change
    Json,
}

/// The option that selects a command's output format
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct FormatArguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    pub(crate) output: Format,
}

impl FormatArguments {
    /// Prints a response as JSON, or has `text` print it for people.
    pub(crate) fn print<T: Serialize>(
        self,
        response: &T,
        text: impl FnOnce(&T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match self.output {
            Format::Json => print_json(response),
            Format::Table => text(response),
        }
    }

    /// Prints the response to a change as JSON. For people, a successful change prints nothing.
    pub(crate) fn done(self, response: &impl Serialize) -> Result<(), Failure> {
        self.print(response, |_| Ok(()))
    }
}

/// Returns whether to color the output: only on a terminal, and unless `NO_COLOR` is set
/// (<https://no-color.org>).
pub(crate) fn may_colour(terminal: &impl IsTerminal) -> bool {
    terminal.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// The escape sequence that moves the cursor to the top left corner and clears the screen.
const HOME: &str = "\u{1b}[H\u{1b}[J";

/// Writes escaped text to standard output. A closed pipe, for example after `head`, is ignored: it affects
/// neither the command nor its exit code.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    ignore_broken_pipe(write_out(&escape::text(text)))
}

/// Writes trusted text that the CLI generated, such as a completion script, without escaping it.
pub(crate) fn print_unescaped(text: &str) -> Result<(), Failure> {
    ignore_broken_pipe(write_out(text))
}

/// Writes escaped text that is part of a possibly endless stream. Exits the process if the output pipe is
/// closed.
pub(crate) fn print_while_read(text: &str) -> Result<(), Failure> {
    exit_on_broken_pipe(write_out(&escape::text(text)))
}

/// Writes a binary value, and ignores a closed pipe as [`print`] does. A terminal gets a trailing newline,
/// and a pipe gets the exact bytes.
#[cfg(any(feature = "kv", feature = "wasm"))]
pub(crate) fn print_value(value: &[u8], raw: RawArguments) -> Result<(), Failure> {
    let mut output = RawOutput::new(raw.raw);
    let end: &[u8] = if io::stdout().is_terminal() && !value.ends_with(b"\n") { b"\n" } else { b"" };
    ignore_broken_pipe(output.write_out(&[value, end].concat()))
}

/// Writes a pretty-printed JSON value.
pub(crate) fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    ignore_broken_pipe(write_out(&format!("{}\n", json_text(value))))
}

/// Writes a JSON value as one line.
pub(crate) fn print_json_line(value: &impl Serialize) -> Result<(), Failure> {
    ignore_broken_pipe(write_out(&json_line(value)))
}

/// Writes a JSON value as one line. Exits the process if the output pipe is closed, as [`print_while_read`]
/// does.
pub(crate) fn print_json_while_read(value: &impl Serialize) -> Result<(), Failure> {
    exit_on_broken_pipe(write_out(&json_line(value)))
}

/// Writes a batch of serialized JSON lines. Exits the process if the output pipe is closed, as
/// [`print_while_read`] does.
pub(crate) fn print_json_lines_while_read(lines: String) -> Result<(), Failure> {
    exit_on_broken_pipe(write_out(&escape::json(lines)))
}

/// Pretty-prints a JSON value, with terminal control characters escaped.
pub(crate) fn json_text(value: &impl Serialize) -> String {
    escape::json(format!("{:#}", json!(value)))
}

/// Formats a JSON value as one line, with terminal control characters escaped.
pub(crate) fn json_line(value: &impl Serialize) -> String {
    escape::json(format!("{}\n", json!(value)))
}

/// Formats labels for text output. Shortens `zone;zone=a` to `zone=a`, which is how users write it.
pub(crate) fn short_labels(labels: &phalanx::Labels) -> String {
    let shorten = |item: &str| match item.split_once(';') {
        Some((name, keys)) if keys.split_once('=').is_some_and(|(key, _)| key == name) => keys.to_owned(),
        _ => item.to_owned(),
    };
    let labels = labels.to_string();
    labels.split(',').map(shorten).collect::<Vec<_>>().join(",")
}

/// Formats an attempt for text output, such as `web#0 attempt 2`.
///
/// `tag` is the name that nodes report, such as `web[0]#2` or `web/#0#2`. Other text is returned unchanged.
pub(crate) fn attempt_name(tag: impl std::fmt::Display) -> String {
    let tag = tag.to_string();
    let formatted = split_attempt(&tag)
        .map(|(job, instance, attempt)| format!("{} attempt {attempt}", instance_name(job, instance)));
    formatted.unwrap_or(tag)
}

/// Splits the name that nodes report for an attempt into its job, instance and attempt number.
pub(crate) fn split_attempt(tag: &str) -> Option<(&str, &str, &str)> {
    let (rest, attempt) = tag.rsplit_once('#')?;
    let (job, instance) = rest.rsplit_once(['[', '/'])?;
    Some((job, instance, attempt))
}

/// Returns the width of the terminal on standard output. Returns `None` for files and pipes, which get
/// untruncated tables.
pub(crate) fn terminal_width() -> Option<usize> {
    width_of(io::stdout())
}

/// Returns the width of `output`, if it is a terminal.
pub(crate) fn width_of(output: impl std::os::fd::AsFd) -> Option<usize> {
    let size = tcgetwinsize(output).ok()?;
    // Some terminals report a width of 0.
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

/// Writes a table, with a bold header if color is enabled.
pub(crate) fn print_table(table: &Table) -> Result<(), Failure> {
    ignore_broken_pipe(write_out(&table.render_in(terminal_width(), may_colour(&io::stdout()))))
}

/// Writes a title and a table, and clears the screen first if `is_live` is set. Exits the process if the
/// output pipe is closed.
pub(crate) fn print_page(title: &str, table: &Table, is_live: bool) -> Result<(), Failure> {
    let home = if is_live { HOME } else { "" };
    exit_on_broken_pipe(write_out(&format!(
        "{home}{}{}",
        escape::text(title),
        table.render_in(terminal_width(), may_colour(&io::stdout()))
    )))
}

fn ignore_broken_pipe(written: io::Result<()>) -> Result<(), Failure> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

fn exit_on_broken_pipe(written: io::Result<()>) -> Result<(), Failure> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        written => Ok(written?),
    }
}

/// Writes text that is already escaped to standard output, and flushes it.
fn write_out(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Prints a warning on standard error.
pub(crate) fn warn(text: &str) {
    errln!("phalanx: warning: {}", escape::line(text));
}
