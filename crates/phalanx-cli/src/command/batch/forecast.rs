//! `phalanx batch run --dry-run --cache`: prints the commands of the items that have no cached result.

use std::sync::Arc;

use phalanx_batch::internal::{Filter, Request, Response, Spec, Start, Status, WAIT_MAX};
use phalanx_jobs::items::Command;
use phalanx_operator::api::batches::items;
use phalanx_operator::staging::forecast::{finished, is_complete, make_temporary};
use phalanx_operator::staging::part::Part;
use phalanx_operator::staging::submission::withdraw;
use serde_json::json;

use super::connection::{Connection, unexpected};
use super::dry_run::print_item;
use super::submit::submit;
use crate::command::interrupts::{Interrupts, signalled};
use crate::exit::Failure;
use crate::local_files::LocalFiles;
use crate::output::{Format, plural, print_json_while_read, print_while_read};

pub(super) async fn run(
    mut connection: Connection,
    mut parts: Vec<Part>,
    format: Format,
) -> Result<(), Failure> {
    connection.local_files.get_or_insert_with(|| Arc::new(LocalFiles::hashing(None)));
    let (id, name) = make_temporary(&connection.batches, &mut parts).await?;
    let commands: Vec<_> = parts.iter().map(|part| (part.spec.clone(), part.command.clone())).collect();
    let (mut interrupts, start) = (Interrupts::listen()?, Some(Start { is_open: false }));
    submit(&connection, (id, &name), (parts, start), format, &mut interrupts).await?;
    let report = async {
        let status = finished(&connection.batches, id).await?;
        let steps = if status.steps.is_empty() { std::slice::from_ref(&status) } else { &status.steps };
        for (step, (spec, command)) in steps.iter().zip(&commands) {
            print_step(&connection, step, (spec, command), format).await?;
        }
        Ok(())
    };
    let result = tokio::select! {
        biased;
        signal = interrupts.next() => Err(signalled(signal, "the dry run was interrupted")),
        result = report => result,
    };
    if !connection.is_local && !withdraw(&connection.batches, id).await {
        errln!("phalanx: warning: cannot remove the temporary batch; run `phalanx batch rm {name}`");
    }
    result
}

/// Prints the counts of a batch or step, and the commands of its misses.
async fn print_step(
    connection: &Connection,
    status: &Status,
    (spec, command): (&Spec, &Command),
    format: Format,
) -> Result<(), Failure> {
    let (id, cached, misses) = (status.id, status.totals.cached(), status.totals.failed);
    let (step, is_known) = (spec.step.as_ref().map(|step| &step.name), is_complete(status));
    let counts = format!("{} would run, {cached} cached", plural(misses, "item"));
    let text = match (is_known, cached + misses) {
        (true, _) => counts,
        (false, 0) => "may run, depending on the results of earlier steps".to_owned(),
        (false, _) => format!("{counts}; more may run, depending on the results of earlier steps"),
    };
    match (format, step) {
        (Format::Json, _) => print_json_while_read(
            &json!({"step": step, "cached": cached, "would_run": misses, "complete": is_known}),
        )?,
        (Format::Table, Some(step)) => print_while_read(&format!("# {step}: {text}\n"))?,
        (Format::Table, None) => errln!("phalanx: {text}"),
    }
    let mut cursor = 0;
    while cursor < status.pages {
        let request = Request::Results { id, cursor, filter: Filter::Failed, wait: WAIT_MAX };
        let Response::Results { results, cursor: next, .. } = connection.persist(request).await? else {
            return Err(unexpected());
        };
        let indexes: Vec<_> = results.iter().map(|result| result.index).collect();
        for (index, item) in indexes.iter().zip(items(&connection.cx.batches(), id, &indexes).await?) {
            print_item(spec, command, *index, &item, format)?;
        }
        cursor = next;
    }
    Ok(())
}
