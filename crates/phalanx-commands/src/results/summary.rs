//! The messages that every front end derives from a batch's status.

use phalanx_base::sorted::SharedSort;
use phalanx_batch::BatchError;
use phalanx_batch::internal::{Spec, Status, WarningGroup};

use crate::error::invalid;

/// Returns the warning for a reader that starts after the expired results of a queue.
#[must_use]
pub fn expiry_warning(Status { items, spec, totals, .. }: &Status) -> Option<String> {
    let count = totals.expired().results;
    (count > 0).then(|| format!("the results of {count} of {items} items of {} have expired", spec.name))
}

pub fn check_not_pipeline(batch: &Status) -> Result<(), BatchError> {
    let Some(step) = batch.steps.first() else { return Ok(()) };
    let name = &batch.spec.name;
    Err(invalid(format!("each step of {name} numbers its own items: name one, such as {}", step.spec.name)))
}

/// Returns the problem of some items and its remedy, with their numbers and their step.
#[must_use]
pub fn describe_warning(WarningGroup { first, count, examples }: &WarningGroup, spec: &Spec) -> String {
    let mut indexes = examples.clone();
    indexes.shared_sort();
    let numbers = Vec::from_iter(indexes.iter().map(|index| (index + 1).to_string())).join(", ");

    let more = if *count > indexes.len() as u64 { " and others" } else { "" };
    let step = spec.step.as_ref().map(|step| format!(" of step {}", step.name)).unwrap_or_default();
    let plural = if *count == 1 { "" } else { "s" };
    first.describe(&format!("{count} item{plural}{step} (number{plural} {numbers}{more})"))
}
