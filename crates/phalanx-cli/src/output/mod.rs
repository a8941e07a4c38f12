//! What the program says: data on the standard output, in tables or JSON; everything else on the standard error.
//!
//! All of it goes through here, so that no text of others steers a terminal: [`visible`] shows what one would obey, JSON escapes it, and
//! [`RawOutput`] writes bytes that are no text. Only code of this module writes escape sequences, all of them its own.

#[macro_use]
pub(crate) mod errors;
pub(crate) mod ending;
pub(crate) mod events;
pub(crate) mod json;
mod raw;
#[cfg(test)]
pub(crate) mod samples;
mod table;
pub(crate) mod visible;

use std::io::{self, ErrorKind, IsTerminal, Write};

use clap::ValueEnum;
use rustix::termios::tcgetwinsize;
use serde_json::Value;

pub(crate) use raw::RawOutput;
pub(crate) use raw::{RawArguments, print_line_while_read};
pub(crate) use table::Table;

use crate::exit::Failure;

/// In which form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// For people
    #[default]
    Table,
    /// For programs; keys are added over time, and never change
    Json,
}

/// How a command shows what it has found
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct FormatArguments {
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    pub(crate) output: Format,
}

/// Whether the output may be coloured: on a terminal, and unless <https://no-color.org> says no.
pub(crate) fn may_colour(terminal: &impl IsTerminal) -> bool {
    terminal.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Goes to the upper left corner of a terminal and clears what is below.
const HOME: &str = "\u{1b}[H\u{1b}[J";

/// Writes lines to the standard output. A reader that has gone, as `head` does, has had enough: that changes neither what the command
/// does nor the code that it ends with.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    unless_gone(write_out(&visible::text(text)))
}

/// Writes text of this program alone, such as a script, as it is.
pub(crate) fn print_own(text: &str) -> Result<(), Failure> {
    unless_gone(write_out(text))
}

/// Writes lines of what may go on for ever. When their reader has gone, the program ends.
pub(crate) fn print_while_read(text: &str) -> Result<(), Failure> {
    end_if_gone(write_out(&visible::text(text)))
}

/// Writes a value as [`print`] does: for people a line ends, for a pipe the value is what it is.
#[cfg(any(feature = "kv", feature = "wasm"))]
pub(crate) fn print_value(value: &[u8], raw: RawArguments) -> Result<(), Failure> {
    let mut output = RawOutput::new(raw.raw);
    let end: &[u8] = if io::stdout().is_terminal() && !value.ends_with(b"\n") { b"\n" } else { b"" };
    unless_gone(output.write_out(&[value, end].concat()))
}

/// Writes a JSON value over several lines.
pub(crate) fn print_json(value: &Value) -> Result<(), Failure> {
    unless_gone(write_out(&format!("{}\n", json_text(value))))
}

/// Writes a JSON value on a line of its own.
pub(crate) fn print_json_line(value: &Value) -> Result<(), Failure> {
    unless_gone(write_out(&json_line(value)))
}

/// Writes a JSON value on a line of its own, as [`print_while_read`] does.
pub(crate) fn print_json_while_read(value: &Value) -> Result<(), Failure> {
    end_if_gone(write_out(&json_line(value)))
}

/// Writes lines of serialized JSON at once, as [`print_while_read`] does.
pub(crate) fn print_json_lines_while_read(lines: String) -> Result<(), Failure> {
    end_if_gone(write_out(&visible::json(lines)))
}

/// A JSON value over several lines, fit for a terminal.
pub(crate) fn json_text(value: &Value) -> String {
    visible::json(format!("{value:#}"))
}

/// A JSON value as a line, fit for a terminal.
pub(crate) fn json_line(value: &Value) -> String {
    visible::json(format!("{value}\n"))
}

/// How many columns the terminal has that shows the output. Files and pipes get tables whole.
pub(crate) fn room() -> Option<usize> {
    let output = io::stdout();
    let size = output.is_terminal().then(|| tcgetwinsize(&output).ok()).flatten()?;
    // Some terminals do not tell.
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

/// Writes a table, in bold where that is wanted.
pub(crate) fn print_table(table: &Table) -> Result<(), Failure> {
    unless_gone(write_out(&table.render_in(room(), may_colour(&io::stdout()))))
}

/// Writes a table below its title while it is read; if `is_live` in the place of all that the terminal shows.
pub(crate) fn print_page(title: &str, table: &Table, is_live: bool) -> Result<(), Failure> {
    let home = if is_live { HOME } else { "" };
    end_if_gone(write_out(&format!(
        "{home}{}{}",
        visible::text(title),
        table.render_in(room(), may_colour(&io::stdout()))
    )))
}

fn unless_gone(written: io::Result<()>) -> Result<(), Failure> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

fn end_if_gone(written: io::Result<()>) -> Result<(), Failure> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        written => Ok(written?),
    }
}

/// What comes here is fit for a terminal.
fn write_out(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}
