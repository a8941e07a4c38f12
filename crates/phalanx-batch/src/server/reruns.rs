//! The part of a retry that runs items again because their files are lost.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

use super::session::Session;
use crate::backend::Response;
use crate::catalog::Group;
use crate::error::{BatchError, BatchErrorKind};
use crate::feature::Feature;

/// How long a request searches for lost results. A client gives up on a node that is silent for much longer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn response(warnings: Vec<String>) -> Response {
    if warnings.is_empty() { Response::Done } else { Response::Warnings(warnings) }
}

impl Session {
    /// Reopens the successes with lost files: those of `indexes`, or all if that is empty. Returns warnings, and fails if
    /// the losses remain although nothing runs. The caller has authorized a retry.
    pub(super) async fn rerun_lost(&self, id: BatchId, indexes: &[u64]) -> Result<Vec<String>, BatchError> {
        let catalog = &self.parts.catalog;
        catalog.update().await?;
        if !catalog.describe_files(id).await?.is_lost {
            return Ok(Vec::new());
        }

        let selected = catalog.group(id)?;
        let whole = catalog.group(selected.first().header.spec.group_id(id))?;
        let indexes = BTreeSet::from_iter(indexes.iter().copied());
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let mut warnings = Vec::new();

        for (member, stored) in &selected.members {
            let name = &stored.entry.header.spec.name;
            let lost = match catalog.lost_results(&whole, (*member, stored), &indexes, deadline).await {
                Err(error) if error.kind() == BatchErrorKind::Storage => {
                    warnings
                        .push(format!("the list of the results of {name} is lost; submit the batch again"));
                    continue;
                }
                lost => lost?,
            };

            if !lost.repeatable.is_empty() {
                self.parts.features.require(Feature::RERUNS).await?;
                self.check_reopening(&whole)?;
                catalog.rerun(*member, stored, &lost.repeatable).await?;
                warnings.push(format!(
                    "the files of {} of {name} were lost, and are made again",
                    items(&lost.repeatable)
                ));
                if has_dependants(&whole, *member) {
                    warnings.push(format!(
                        "the steps after {name} keep the results that they have made from the lost files"
                    ));
                }
            }
            if !lost.blocked.is_empty() {
                let remedy = match whole.is_pipeline() {
                    true => {
                        "if an earlier step makes them again, retry once more afterwards, and otherwise submit the pipeline again"
                    }
                    false => "submit the work again",
                };
                warnings.push(format!(
                    "{} of {name} cannot run again, because the inputs are gone too; {remedy}",
                    items(&lost.blocked)
                ));
            }
            if lost.is_partial {
                warnings.push(format!(
                    "only some results of {name} were searched for lost files; retry again, or use --item"
                ));
            }
        }

        catalog.update().await?;
        let current = catalog.group(id)?;
        let is_unchanged = current.round() == selected.round();
        if is_unchanged && !warnings.is_empty() && (selected.state().is_finished() || !indexes.is_empty()) {
            return Err(BatchError::conflict(warnings.join("; ")));
        }
        if warnings.is_empty() && indexes.is_empty() {
            warnings.push(format!(
                "{} has lost files, but no successful result of {} is among them",
                whole.name(),
                selected.name()
            ));
        }
        Ok(warnings)
    }
}

fn has_dependants(group: &Group, id: BatchId) -> bool {
    group.specs().flat_map(|spec| &spec.step).any(|step| step.upstream().any(|name| step.id_of(name) == id))
}

/// Names some items by the number of the first one.
fn items(indexes: &BTreeSet<u64>) -> String {
    let first = indexes.first().map_or(0, |index| index + 1);
    match indexes.len() {
        1 => format!("item {first}"),
        count => format!("{count} items (the first is item {first})"),
    }
}
