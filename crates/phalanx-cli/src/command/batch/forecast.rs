//! `phalanx batch run --dry-run --cache`: prints the commands of the items that have no cached result.

use std::sync::Arc;

use phalanx_batch::internal::{Filter, Refresh, ResultReader, Spec, Start, Status, Until};
use phalanx_commands::local_files::LocalFiles;
use phalanx_commands::staging::definition::Definition;
use phalanx_commands::staging::forecast::{finished, is_complete, make_temporary};
use phalanx_commands::staging::last_run::KeyInputs;
use phalanx_commands::staging::part::Part;
use phalanx_jobs::items::Command;
use serde_json::json;

use super::connection::Connection;
use super::dry_run::print_item;
use super::submit::submit;
use crate::command::interrupts::{Interrupts, signalled};
use crate::exit::Failure;
use crate::output::{Format, plural, print_json_while_read, print_while_read};

pub(super) async fn run(
    mut connection: Connection,
    definition: &Definition,
    mut parts: Vec<Part>,
    format: Format,
) -> Result<(), Failure> {
    connection.local_files.get_or_insert_with(|| Arc::new(LocalFiles::hashing(None)));
    let (id, name) = make_temporary(&connection.batches, &mut parts).await?;
    let _marker = parts[0].marker.clone();
    let commands: Vec<_> = parts
        .iter()
        .map(|part| {
            (part.spec.clone(), part.command.clone(), reason(definition, part, connection.is_local()))
        })
        .collect();
    let (mut interrupts, start) = (Interrupts::listen()?, Some(Start { is_open: false }));
    submit(&connection, (id, &name), (parts, start), format, &mut interrupts).await?;
    let report = async {
        let status = finished(&connection.batches, id).await?;
        for (step, (spec, command, reason)) in status.parts().iter().zip(&commands) {
            print_step(&connection, step, (spec, command), reason, format).await?;
        }
        Ok(())
    };
    let result = tokio::select! {
        biased;
        signal = interrupts.next() => Err(signalled(signal, "the dry run was interrupted")),
        result = report => result,
    };
    if !connection.is_local() && !connection.batches.withdraw(id).await {
        errln!("phalanx: warning: cannot remove the temporary batch; run `phalanx batch rm {name}`");
    }
    result
}

/// Returns why items of a batch or step would run.
fn reason(definition: &Definition, part: &Part, is_local: bool) -> String {
    match KeyInputs::of(definition, part, is_local) {
        None => "the cache is off".to_owned(),
        Some(_) if part.spec.has::<Refresh>() => "a refresh runs every item".to_owned(),
        Some(inputs) => inputs.explain(part),
    }
}

/// Prints the counts of a batch or step, and the commands of its misses.
async fn print_step(
    connection: &Connection,
    status: &Status,
    (spec, command): (&Spec, &Command),
    reason: &str,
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
    let reason = (misses > 0).then_some(reason);
    match (format, step) {
        (Format::Json, _) => print_json_while_read(
            &json!({"step": step, "cached": cached, "would_run": misses, "complete": is_known, "reason": reason}),
        )?,
        (Format::Table, Some(step)) => print_while_read(&format!("# {step}: {text}\n"))?,
        (Format::Table, None) => errln!("phalanx: {text}"),
    }

    if let (Format::Table, Some(reason)) = (format, reason) {
        errln!("phalanx: why{}: {reason}", step.map(|step| format!(" in step {step}")).unwrap_or_default());
    }

    let mut reader = ResultReader::retained(&connection.batches, status, Filter::Failed);
    reader.read_until(Until::Pages(status.pages));
    while let Some(page) = reader.next().await? {
        let indexes: Vec<_> = page.results.iter().map(|result| result.index).collect();
        for (index, item) in indexes.iter().zip(connection.batches.items(id, &indexes).await?) {
            print_item(spec, command, *index, &item, format)?;
        }
    }
    Ok(())
}
