//! The part of a retry that runs items again because their files are lost.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

use super::session::Session;
use crate::catalog::{Group, LostResults, Stored};
use crate::model::Spec;
use crate::model::backend::{Change, Response};
use crate::model::error::BatchError;
use crate::model::feature;

/// How long a request searches for lost results. A client gives up on a node that is silent for much longer.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);

/// The outcome of a search for lost results.
#[derive(Default)]
pub(super) struct Reopened {
    /// The number of rounds that were started.
    pub(super) rounds: u32,
    warnings: Vec<String>,
    /// The reasons why results stay lost.
    obstacles: Vec<String>,
    is_partial: bool,
}

impl Reopened {
    /// Returns the warnings. Fails if the search was cut short, or if losses remain although nothing runs.
    pub(super) fn conclude(self, do_others_run: bool) -> Result<Vec<String>, BatchError> {
        let is_futile = self.rounds == 0 && !do_others_run && !self.obstacles.is_empty();
        let messages = [self.warnings, self.obstacles].concat();
        if self.is_partial || is_futile {
            Err(BatchError::conflict(messages.join("; ")))
        } else {
            Ok(messages)
        }
    }
}

pub(super) fn response(warnings: Vec<String>) -> Response {
    if warnings.is_empty() { Response::Done } else { Response::Warnings(warnings) }
}

impl Session {
    /// Retries all failed and lost items of a batch whose current round is `round`. The caller has authorized that.
    pub(super) async fn retry_all(&self, id: BatchId, round: u32) -> Result<Response, BatchError> {
        let catalog = &self.parts.catalog;

        // Lost results come first, so that the steps which have failed for lack of them wait.
        let reopened = self.rerun_lost(id, &[]).await?;
        catalog.change(id, Change::Retry(round.saturating_add(reopened.rounds))).await?;

        catalog.update().await?;
        reopened.conclude(catalog.group(id)?.round() > round).map(response)
    }

    /// Reopens the successes with lost files: those of `indexes`, or all if that is empty.
    pub(super) async fn rerun_lost(&self, id: BatchId, indexes: &[u64]) -> Result<Reopened, BatchError> {
        let catalog = &self.parts.catalog;
        catalog.update().await?;
        let selected = catalog.group(id)?;
        let whole = catalog.group(selected.first().header.spec.group_id(id))?;
        let mut reopened = Reopened::default();

        let (files, has_corruption) =
            join(catalog.describe_files(id), self.parts.files.has_corrupt_last_copy(whole.id)).await;
        let files = files?;
        if !files.is_lost && !files.is_unavailable && !has_corruption {
            return Ok(reopened);
        }

        let indexes = BTreeSet::from_iter(indexes.iter().copied());
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        for (member, stored) in &selected.members {
            match catalog.lost_results(&whole, (*member, stored), &indexes, deadline).await {
                Ok(lost) => {
                    if !indexes.is_empty() && !lost.repeatable.is_empty() {
                        stored.check_single_items()?;
                    }
                    // The failed items can still be retried.
                    if let Err(error) = self.reopen(&whole, (*member, stored), &lost, &mut reopened).await {
                        reopened.obstacles.push(error.to_string());
                    }
                }
                Err(error) => {
                    let name = &stored.entry.header.spec.name;
                    reopened
                        .obstacles
                        .push(format!("cannot check the files of {name}: {error}; see `phalanx doctor`"));
                }
            }
        }

        if files.is_lost && reopened.rounds == 0 && reopened.obstacles.is_empty() && indexes.is_empty() {
            reopened.warnings.push(format!(
                "{} has lost files, but no successful result of {} is among them",
                whole.name(),
                selected.name()
            ));
        }
        Ok(reopened)
    }

    async fn reopen(
        &self,
        whole: &Group,
        (id, stored): (BatchId, &Stored),
        lost: &LostResults,
        reopened: &mut Reopened,
    ) -> Result<(), BatchError> {
        let catalog = &self.parts.catalog;
        let spec = &stored.entry.header.spec;
        let name = &spec.name;

        if !lost.repeatable.is_empty() {
            self.parts.releases.enable(&feature::RERUNS).await?;
            self.check_reopening(whole)?;
            catalog.rerun(id, stored, &lost.repeatable).await?;
            catalog.update().await?;
            reopened.rounds += 1;

            reopened.warnings.push(format!(
                "the files of {} of {name} were lost, and are made again",
                items(&lost.repeatable)
            ));
            let has_used_them =
                |it: &Stored| it.entry.succeeded() > 0 && upstream(&it.entry.header.spec).contains(&id);
            if whole.members.iter().any(|(_, later)| has_used_them(later)) {
                reopened.warnings.push(format!(
                    "the steps after {name} keep the results that they have made from the lost files"
                ));
            }
        }

        if !lost.blocked.is_empty() {
            let is_running = |id: &BatchId| catalog.get(*id).is_ok_and(|it| !it.entry.state().is_finished());
            let remedy = match upstream(spec).iter().any(is_running) {
                true => "retry once more when the earlier step has finished",
                false => "restore a backup, or submit the work again",
            };
            reopened.obstacles.push(format!(
                "{} of {name} cannot run again, because the inputs are gone too; {remedy}",
                items(&lost.blocked)
            ));
        }

        if lost.is_partial {
            reopened.is_partial = true;
            reopened.obstacles.push(format!(
                "{name} has too many results to search them all; name the other lost ones with --item"
            ));
        }
        Ok(())
    }
}

fn upstream(spec: &Spec) -> Vec<BatchId> {
    spec.step.iter().flat_map(|step| step.upstream().map(|name| step.id_of(name))).collect()
}

/// Names some items by the number of the first one.
fn items(indexes: &BTreeSet<u64>) -> String {
    let first = indexes.first().map_or(0, |index| index + 1);
    match indexes.len() {
        1 => format!("item {first}"),
        count => format!("{count} items (the first is item {first})"),
    }
}
