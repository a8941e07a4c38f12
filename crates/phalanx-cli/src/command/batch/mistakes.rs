//! Recognizes common mistakes in a command line. A hint is only a guess, so it is shown only after a failure.

use std::env;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use clap::{Arg, Args, Command};
use phalanx_commands::staging::part::Part;
use phalanx_commands::staging::uploads::as_path;
use phalanx_jobs::items::Piece;

use super::views::quote;

/// Returns the arguments of this process that precede `command`. Clap does not report whether it has seen `--`.
fn arguments_before(command: &[OsString]) -> Vec<OsString> {
    env::args_os().take(env::args_os().len().saturating_sub(command.len())).collect()
}

/// Returns a warning if a value of a `:::` list is a long flag of `A`, unless `--` precedes the command.
pub(super) fn flag_warning<A: Args>(command: &[OsString]) -> Option<String> {
    let values = command.iter().skip_while(|word| *word != ":::");
    let mut names = values.filter_map(|word| word.to_str()?.strip_prefix("--")).peekable();
    if names.peek().is_none() || arguments_before(command).last().is_some_and(|word| word == "--") {
        return None;
    }
    let parser = A::augment_args(Command::new("run"));
    let flags: Vec<_> = parser.get_arguments().filter_map(Arg::get_long).chain(["help"]).collect();
    names.find(|name| flags.contains(name)).map(|name| {
        format!(
            "--{name} follows :::, so it is an item: move it before the command, or write -- before the \
             command to silence this warning"
        )
    })
}

/// Returns a hint if the first word of `command` seems to be a batch file, a host or a salt.
pub(super) fn program_hint(command: &[OsString]) -> Option<String> {
    let program = Path::new(command.first()?);
    let name = quote(program.as_os_str().as_encoded_bytes());
    let is_installed =
        || env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|it| it.join(program).exists());
    let remedy = match &arguments_before(command)[..] {
        _ if program.extension().is_some_and(|it| it == "toml") => format!("a batch file, write -f {name}"),
        [.., flag, hosts] if flag == "--ssh" && !name.contains('/') && !is_installed() => {
            format!("a host, write --ssh {},{name}", quote(hosts.as_encoded_bytes()))
        }
        [.., flag] if flag == "--cache" && !name.contains('/') && !is_installed() => {
            format!("a salt, write --cache={name}")
        }
        _ => return None,
    };
    Some(format!("{name} was taken as the program; if it is {remedy}"))
}

/// Returns a hint if the items of a batch or step name local files that are not sent.
pub(super) fn input_hint(parts: &[Part], has_edition_2028: bool) -> Option<String> {
    let part = parts.iter().find(|part| part.unsent_input.is_some() && part.command.directory.is_none())?;
    let name = quote(part.unsent_input.as_ref()?.as_os_str().as_encoded_bytes());
    let remedy = if has_edition_2028 {
        "write {in} in the command, or $in in a script"
    } else {
        "add --file-columns 1"
    };
    Some(format!(
        "{name} is a local file, but items start in a fresh directory: to send each item's file, {remedy}"
    ))
}

/// Returns a hint if the command of a batch names a local file that its items cannot read or start. If
/// `shares_directory` is set, the items need no upload.
pub(super) fn file_hint(parts: &[Part], shares_directory: bool) -> Option<String> {
    let Part { command, uploads, .. } = parts.first().filter(|part| part.spec.step.is_none())?;
    command.words.iter().enumerate().find_map(|(position, word)| {
        let [Piece::Text(text)] = &word.0[..] else { return None };
        let relative = text.strip_prefix(b"./").unwrap_or(text);
        let (path, name) = (as_path(relative), quote(relative));
        let file = path.metadata().ok().filter(|it| it.is_file() && path.is_relative())?;
        let is_sent = uploads.trees.iter().flatten().any(|entry| path.starts_with(as_path(entry.path())));
        let remedies = [
            (position == 0 && !text.contains(&b'/')).then(|| format!("write ./{name}")),
            (position == 0 && file.permissions().mode() & 0o111 == 0)
                .then(|| format!("run `chmod +x {name}`")),
            (!is_sent && !shares_directory)
                .then(|| format!("if workers lack it, send it with --upload {name}")),
        ];
        let remedies = Vec::from_iter(remedies.into_iter().flatten()).join("; ");
        (!remedies.is_empty()).then(|| format!("{name} is a local file: {remedies}"))
    })
}
