//! `phalanx batch run --dry-run`: prints the command of each item, and runs nothing.

use phalanx_batch::internal::{Place, Spec};
use phalanx_commands::form::placeholders::show_word;
use phalanx_commands::staging::definition::Definition;
use phalanx_commands::staging::part::{Part, expand_command};
use phalanx_jobs::items::{Command, Feed, Item, ItemLayout, Word};
use phalanx_operator::api::batches::FileTotals;
use serde_json::{Value, json};

use super::connection::Connection;
use super::login_node::use_login_context;
use super::views::{file_totals, quote};
use super::{earlier_batches, forecast, warnings};
use crate::exit::Failure;
use crate::output::{Format, print_json_while_read, print_while_read};
use crate::target::Target;

/// Checks a batch or the steps of a pipeline, and prints their commands.
///
/// A real run would take `repeatable_name` over from an earlier run, so the check does not treat that name as taken.
pub(super) async fn run(
    target: &Target,
    definition: &Definition,
    repeatable_name: Option<&str>,
    mut parts: Vec<Part>,
    format: Format,
) -> Result<(), Failure> {
    let is_open = definition.form.open;
    let opened = Connection::open(target).await;
    if let Ok(connection) = &opened {
        use_login_context(target, connection, &mut parts).await?;
        if let Some(name) = repeatable_name {
            earlier_batches::avoid_repeated(connection, name, definition, &mut parts).await?;
        }
    }
    let checked = match opened {
        Ok(connection) if !is_open && parts.iter().any(|part| part.spec.is_cached()) => {
            return Box::pin(forecast::run(connection, definition, parts, format)).await;
        }
        Ok(connection) => check(&connection, &parts).await,
        Err(failure) => Err(failure),
    };
    match checked {
        Err(failure) if failure.is_unreachable() => {
            errln!("phalanx: not checked against a cluster: {failure}")
        }
        checked => checked?,
    }
    for part in parts {
        print_step(&part, format)?;
        for (verb, totals) in ["upload", "share"].into_iter().zip(FileTotals::of(&part.spec)) {
            if let (Some(totals), Format::Table) = (totals, format) {
                errln!("phalanx: would {verb} {}", file_totals(totals));
            }
        }
        part.visit_items(is_open, |spec, command, index, item| {
            print_item(spec, command, index, item, format)
        })
        .await?;
    }
    Ok(())
}

/// Asks the cluster whether it would accept the batches.
async fn check(connection: &Connection, parts: &[Part]) -> Result<(), Failure> {
    for part in parts {
        part.check(&connection.batches, &warnings::sink()).await?;
    }
    Ok(())
}

/// Prints the heading of a step, and its template if the items are the results of another step.
fn print_step(Part { spec, command, .. }: &Part, format: Format) -> Result<(), Failure> {
    let words = command.words.iter().map(|word| show_word(word, &spec.columns));
    if let Place::Bucket(url) = spec.route().inputs {
        return print_objects(spec, &url.to_string(), words.collect(), format);
    }

    let Some(step) = &spec.step else { return Ok(()) };
    let awaited = Vec::from_iter(spec.awaited_steps().into_iter().cloned());
    let after = if awaited.is_empty() { String::new() } else { format!(", after {}", awaited.join(", ")) };
    match (format, &step.each) {
        (Format::Table, None) => print_while_read(&format!("# {}{after}\n", step.name)),
        (Format::Table, Some(each)) => {
            let line = words.map(|word| quote(word.as_bytes())).collect::<Vec<_>>().join(" ");
            let each = [vec![each.clone()], spec.joined_steps()].concat().join(" and ");
            let unit = match spec.layout().feed {
                Feed::File => "result",
                Feed::Item => "item",
                Feed::Line => "line",
            };
            print_while_read(&format!("# {}{after}, for each {unit} of {each}\n{line}\n", step.name))
        }
        (Format::Json, None) => Ok(()),
        (Format::Json, Some(each)) => print_json_while_read(
            &json!({"step": step.name, "each": each, "command": words.collect::<Vec<_>>()}),
        ),
    }
}

/// Prints the template of a batch or step whose items are listed only when it starts.
fn print_objects(spec: &Spec, url: &str, words: Vec<String>, format: Format) -> Result<(), Failure> {
    let step = spec.step.as_ref().map(|step| &step.name);
    if format == Format::Json {
        return print_json_while_read(&json!({"step": step, "each": url, "command": words}));
    }

    let name = step.map(|name| format!("{name}, ")).unwrap_or_default();
    let line = words.into_iter().map(|word| quote(word.as_bytes())).collect::<Vec<_>>().join(" ");
    print_while_read(&format!("# {name}for each object below {}\n{line}\n", quote(url.as_bytes())))
}

pub(super) fn print_item(
    spec: &Spec,
    command: &Command,
    index: u64,
    item: &Item,
    format: Format,
) -> Result<(), Failure> {
    let layout = spec.layout();
    let words = expand_command(spec, command, index, item)?;
    match format {
        Format::Table => print_while_read(&line(command, index, item, &layout))?,
        Format::Json => {
            let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
            let mut line = json!({"item": index + 1, "command": words});
            if let Some(step) = &spec.step {
                line["step"] = Value::from(step.name.as_str());
            }
            print_json_while_read(&line)?;
        }
    }
    Ok(())
}

fn line(command: &Command, index: u64, item: &Item, layout: &ItemLayout) -> String {
    let expand = |word: &Word| word.expand(index, item, layout, b".");
    let variables =
        command.environment.iter().map(|(name, value)| format!("{name}={}", quote(&expand(value))));
    let words = command.words.iter().map(|word| quote(&expand(word)));
    let output = command
        .stdout_file
        .iter()
        .map(|name| format!("> ./out/{}", quote(&name.expand_name(index, item, layout))));
    let input = command.pool.iter().map(|_| format!("<<< {}", quote(&item.values.join(&b'\t'))));
    variables.chain(words).chain(output).chain(input).collect::<Vec<_>>().join(" ") + "\n"
}
