//! `phalanx vault`: stores the secrets that jobs and batches use. No command prints a value.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};

use clap::{Args, Subcommand};
use phalanx_jobs::internal::{SECRET_BYTES_MAX, check_secret_name};
use phalanx_operator::api::vault::{ListSecrets, PutSecret, RemoveSecret, SecretView};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use tokio::sync::oneshot;

use super::interrupts::Interrupts;
use crate::exit::Failure;
use crate::local_path::LocalPath;
use crate::output::{FormatArguments, Table, print_table};
use crate::size::Size;
use crate::target::Target;

/// The length at which a terminal silently truncates a line.
const LINE_BYTES_MAX: usize = 4_095;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a secret or replace its value
    Put(Put),
    /// List the secrets, without their values
    Ls(List),
    /// Remove a secret
    Rm(Remove),
}

#[derive(Debug, Args)]
#[command(after_help = "\
The value comes from --file, from standard input, or from a prompt if that is a terminal. It is never an argument, \
which other users and the shell's history would see. Running tasks keep the value that they have.
Example: phalanx vault put shop/db-password --file password.txt")]
pub(crate) struct Put {
    /// Name of the secret, such as shop/db-password
    name: String,
    /// Read the value from this file, or - for standard input
    #[arg(long, value_name = "PATH")]
    file: Option<LocalPath>,
    /// Keep the line ending and byte order mark of a value that is a single line of text
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Name of the secret
    name: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Put(put) => put.run().await,
            Self::Ls(List { target, format }) => {
                let secrets = target.invoke(ListSecrets {}).await?;
                if secrets.iter().any(|secret| !secret.readable) {
                    errln!(
                        "phalanx: this node's cluster secret cannot decrypt the unreadable secrets: store them again, \
                         or add the earlier cluster secret as the second line of the secret file"
                    );
                }
                format.print(&secrets, |secrets| print_table(&table(secrets)))
            }
            Self::Rm(Remove { name, target, format }) => {
                let removed = target.invoke(RemoveSecret { name }).await?;
                errln!("removed secret {}", removed.name);
                if !removed.jobs.is_empty() {
                    errln!(
                        "phalanx: these jobs start no task until it exists again: {}",
                        removed.jobs.join(", ")
                    );
                }
                format.done(&removed)
            }
        }
    }
}

fn table(secrets: &[SecretView]) -> Table {
    let mut table = Table::new(&["NAME", "VERSION", "UPDATED", "STATE", "JOBS"]);
    for SecretView { name, version, updated, readable, jobs, .. } in secrets.iter().cloned() {
        let state = if readable { "ok" } else { "unreadable" };
        table.row([name, version.to_string(), updated, state.to_owned(), jobs.join(",")]);
    }
    table.key_columns(&["NAME", "STATE"])
}

impl Put {
    async fn run(self) -> Result<(), Failure> {
        let Self { name, file, raw, target, format } = self;
        check_secret_name(&name).map_err(Failure::usage)?;
        let value = match file.filter(|path| path.as_os_str() != "-") {
            Some(path) => File::open(&path)
                .and_then(read)
                .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?,
            None if io::stdin().is_terminal() => prompt(&name).await?,
            None => read(io::stdin())?,
        };
        if value.len() > SECRET_BYTES_MAX {
            return Err(Failure::usage(format!("a secret has at most {}", Size(SECRET_BYTES_MAX as u64))));
        }
        let value = if raw { value } else { trim_line(value) };
        let stored = target.context().await?.with_body(value.into()).invoke(PutSecret { name }).await?;
        errln!("stored secret {} (version {})", stored.name, stored.version);
        match (stored.jobs.join(", "), stored.version) {
            (jobs, _) if jobs.is_empty() => {}
            (jobs, 1) => errln!("phalanx: these jobs use it: {jobs}"),
            (jobs, _) => {
                errln!("phalanx: running tasks keep the old value; run `phalanx job restart` for: {jobs}")
            }
        }
        format.done(&stored)
    }
}

/// Reads one byte more than the limit at most, so that an oversized value is refused instead of truncated.
fn read(source: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    source.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut value).map(|_| value)
}

/// Removes what `echo` and editors add to a single line of text. Any other value stays as it is.
fn trim_line(value: Vec<u8>) -> Vec<u8> {
    let Ok(text) = str::from_utf8(&value) else { return value };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let line = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(text);
    if line.contains(|letter: char| letter.is_control() && letter != '\t') { value } else { line.into() }
}

/// Reads one line from the terminal without showing it.
async fn prompt(name: &str) -> Result<Vec<u8>, Failure> {
    let mut interrupts = Interrupts::listen()?;
    let saved = tcgetattr(io::stdin()).map_err(io::Error::from)?;
    let mut hidden = saved.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(io::stdin(), OptionalActions::Flush, &hidden).map_err(io::Error::from)?;
    // The terminal must be restored even if standard error is closed.
    let _ = write!(io::stderr(), "Value of {name}: ");
    let (sender, line) = oneshot::channel();
    // A read of a terminal cannot be cancelled, so its thread must not belong to the runtime.
    std::thread::spawn(move || {
        let mut line = Vec::new();
        let _ = sender.send(io::stdin().lock().read_until(b'\n', &mut line).map(|_| line));
    });
    let line = tokio::select! {
        biased;
        _ = interrupts.next() => None,
        line = line => line.ok(),
    };
    let has_more = rustix::io::ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0);
    // Flushing keeps the rest of a pasted value from the shell.
    tcsetattr(io::stdin(), OptionalActions::Flush, &saved).map_err(io::Error::from)?;
    let _ = writeln!(io::stderr());
    let line = line.ok_or_else(|| Failure::failed("interrupted; nothing was stored"))??;
    if has_more || line.len() >= LINE_BYTES_MAX {
        return Err(Failure::usage("the prompt takes one short line, so nothing was stored: use --file"));
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_line_of_text_is_trimmed() {
        for line in ["p w ", "p w \n", "\u{feff}p w \r\n"] {
            assert_eq!(trim_line(line.into()), b"p w ");
        }
        for other in [&b"a\nb\n"[..], b"a\n\n", b"\xff\n", b"\0\n"] {
            assert_eq!(trim_line(other.to_vec()), other);
        }
    }
}
