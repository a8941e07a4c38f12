//! `phalanx batch run --dry-run`: prints the command of each item, and submits nothing.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;

use phalanx_batch::internal::{Request, Spec};
use phalanx_jobs::items::{Command, Item, Word};
use serde_json::json;

use super::connection::Connection;
use super::source::{Source, unreadable};
use super::submit::print_warnings;
use super::views::quote;
use crate::exit::Failure;
use crate::output::{Format, print_json_while_read, print_while_read};
use crate::target::Target;

/// Asks the cluster whether it would accept a batch. An unreachable cluster is only a warning.
pub(super) async fn check(target: &Target, spec: Spec) -> Result<(), Failure> {
    let checked = async { Connection::open(target).await?.call(Request::Check(Box::new(spec))).await };
    match checked.await {
        Ok(response) => print_warnings(&response),
        Err(failure) if failure.is_unreachable() => {
            errln!("phalanx: not checked against a cluster: {failure}")
        }
        Err(failure) => return Err(failure),
    }
    Ok(())
}

/// Prints one line for each item, and returns their number.
pub(super) async fn print(command: &Command, mut source: Source, format: Format) -> Result<u64, Failure> {
    let mut count = 0;
    while let Some(page) = source.pages.next().await? {
        for item in (0..).map_while(|offset| page.get(offset)) {
            if let (Some(root), [name]) = (&source.root, &item.values[..]) {
                let path = root.join(OsStr::from_bytes(name));
                File::open(&path).map_err(|error| Failure::usage(unreadable(&path, &error)))?;
            }
            if let Some(name) = &command.stdout_file {
                check_file_name(count, &name.expand(count, &item, b""))?;
            }
            match format {
                Format::Table => print_while_read(&line(command, count, &item))?,
                Format::Json => {
                    let text =
                        |word: &Word| String::from_utf8_lossy(&word.expand(count, &item, b".")).into_owned();
                    let words: Vec<String> = command.words.iter().map(text).collect();
                    print_json_while_read(&json!({"item": count + 1, "command": words}))?;
                }
            }
            count += 1;
        }
    }
    Ok(count)
}

/// Checks the name of an item's `--stdout` file, by the rules of the workers.
fn check_file_name(index: u64, path: &[u8]) -> Result<(), Failure> {
    let path = path.strip_prefix(b"./").unwrap_or(path);
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && name.len() <= 255;
    if path.len() < 4_096 && path.split(|byte| *byte == b'/').all(is_name) {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "item {} would fail, because its --stdout name {} is not a valid relative path; use {{/}} or {{#}}",
        index + 1,
        quote(path)
    )))
}

fn line(command: &Command, index: u64, item: &Item) -> String {
    let expand = |word: &Word| word.expand(index, item, b".");
    let variables =
        command.environment.iter().map(|(name, value)| format!("{name}={}", quote(&expand(value))));
    let words = command.words.iter().map(|word| quote(&expand(word)));
    let output = command.stdout_file.iter().map(|name| format!("> ./out/{}", quote(&expand(name))));
    let input = command.pool.iter().map(|_| format!("<<< {}", quote(&item.values.join(&b'\t'))));
    variables.chain(words).chain(output).chain(input).collect::<Vec<_>>().join(" ") + "\n"
}
