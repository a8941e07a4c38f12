//! Serves the requests that read the status, items and results of batches.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::pipelines::{combine, halt_failure, publication_reason, wait_reason};
use super::session::Session;
use crate::catalog::{Group, Stored};
use crate::model::backend::{Filter, Response, WAIT_MAX};
use crate::model::entry::Entry;
use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::options::SavingBlocked;
use crate::model::{BatchState, ItemResult, Items, PAGE_BYTES_MAX, Status, encoded_len};

/// The number of batches in one page of a list.
const LIST_MAX: usize = 128;

/// The number of pages of items that one request reads.
const ITEM_PAGES_MAX: usize = 32;

/// How often a waiting request checks whether the quorum has returned.
const QUORUM_POLL: Duration = Duration::from_millis(250);

impl Session {
    /// Returns a batch or pipeline once each of its batches `is_ready`, or after `wait`. The flags say whether the node
    /// has caught up.
    async fn observe(
        &self,
        id: BatchId,
        wait: Duration,
        is_ready: impl Fn(&Entry, bool) -> bool,
    ) -> Result<(Group, bool), BatchError> {
        let (catalog, deadline) = (&self.parts.catalog, Instant::now() + wait.min(WAIT_MAX));
        loop {
            let is_fresh = catalog.refresh().await?;
            let group =
                catalog.group(id).map_err(|error| if is_fresh { error } else { BatchError::no_quorum() })?;
            let are_ready = group.members.iter().all(|(_, stored)| is_ready(&stored.entry, is_fresh));
            if (are_ready && !group.lacks_steps()) || Instant::now() >= deadline {
                return Ok((group, is_fresh));
            }
            if !is_fresh || group.lacks_steps() {
                sleep_until(deadline.min(Instant::now() + QUORUM_POLL)).await;
                continue;
            }

            let entries = catalog.entries();
            let mut changes = catalog.changes_of(group.id, group.first());
            let ready = changes.wait_for(|()| {
                let entries = entries.borrow();
                group.members.iter().all(|(id, _)| entries.get(id).is_none_or(|entry| is_ready(entry, true)))
            });
            // The replica was current when the request began, so any later version of it is a valid answer.
            if let Ok(is_running) = timeout_at(deadline, async { ready.await.is_ok() }).await {
                return if is_running {
                    Ok((catalog.group(id)?, true))
                } else {
                    Err(BatchError::no_quorum())
                };
            }
        }
    }

    /// Returns the status of a batch or pipeline.
    async fn group_status(&self, group: &Group, is_fresh: bool) -> Status {
        let mut queries = Vec::new();
        for (id, stored) in &group.members {
            queries.push(self.status(*id, stored, is_fresh));
        }
        let mut statuses = join_all(queries).await;
        if group.is_pipeline() { combine(group, statuses) } else { statuses.swap_remove(0) }
    }

    /// Returns a batch's status, without the contents that the principal may not read.
    async fn status(&self, id: BatchId, stored: &Stored, is_fresh: bool) -> Status {
        let (Entry { header, progress, .. }, state) = (&stored.entry, stored.entry.state());
        let (mut spec, mut totals) = (header.spec.clone(), progress.clone().reopened(header).totals);
        if self.may_run(&spec).is_err() {
            (spec.template, spec.fields) = Default::default();
        } else if !self.is_owner_or_admin(&header.owner) && self.parts.certificates.enforces_ownership() {
            spec.hide_environment();
        }
        if self.may_read_output(&spec).is_err() {
            totals.redact();
        }
        if header.expired.pages > 0 {
            // Without the field, a reader starts at the first page, and gets an error.
            let _ = totals.fields.set(&header.expired);
        }
        totals.failures.extend(halt_failure(&stored.entry));
        if let Some(publication) = stored.entry.current_publication()
            && self.may_read_output(&header.spec).is_ok()
            && let Some(report) = &publication.report
        {
            // Without the field, a client only lacks its summary.
            let _ = totals.fields.set(report);
        }

        let mut activity = match state {
            BatchState::Running if stored.entry.ending().is_some() => {
                publication_reason(&stored.entry).map(|reason| self.parts.schedulers.idle_activity(reason))
            }
            BatchState::Waiting | BatchState::Paused if stored.entry.gate.is_waiting => {
                Some(self.parts.schedulers.idle_activity(wait_reason(&stored.entry)))
            }
            BatchState::Running | BatchState::Paused => {
                let schedulers = &self.parts.schedulers;
                schedulers.activity(id).await.map(|mut activity| {
                    activity.waiting.extend(publication_reason(&stored.entry));
                    schedulers.supply.explain(&spec, activity)
                })
            }
            _ => None,
        };
        if let Some(activity) = &mut activity
            && stored.entry.is_saving_blocked()
        {
            // A marker always fits.
            let _ = activity.fields.set(&SavingBlocked);
        }

        Status {
            id,
            spec,
            owner: header.owner.clone(),
            state,
            is_open: header.is_open,
            items: header.items,
            round: header.round,
            totals,
            pages: progress.pages,
            created_ms: header.created_ms,
            finished_ms: state.is_finished().then(|| stored.changed_ms()),
            activity,
            is_stale: !is_fresh,
            steps: Vec::new(),
        }
    }

    pub(super) async fn wait(&self, id: BatchId, wait: Duration) -> Result<Response, BatchError> {
        let is_ready = |entry: &Entry, is_fresh| entry.state().is_certainly_finished(is_fresh);
        let (group, is_fresh) = self.observe(id, wait, is_ready).await?;
        Ok(Response::Status(Box::new(self.group_status(&group, is_fresh).await)))
    }

    pub(super) async fn find(&self, name: &str) -> Result<Response, BatchError> {
        let catalog = &self.parts.catalog;
        let is_fresh = catalog.refresh().await?;
        // An ID comes first, so that no name can hide a batch.
        let id = u64::from_str_radix(name, 16).ok().map(BatchId).filter(|id| id.to_string() == name);
        let found = match id.map(|id| catalog.group(id)) {
            Some(Err(error)) if error.kind() != BatchErrorKind::NotFound => return Err(error),
            Some(Ok(found)) => vec![found],
            _ => {
                let steps = catalog
                    .select(|entry| entry.header.spec.step.is_some() && entry.header.spec.name == name);
                let mut groups = catalog.groups(|entry| entry.header.spec.group_name() == name);
                groups.extend(steps.into_iter().map(|step| Group { id: step.0, members: vec![step] }));
                groups
            }
        };
        match found.as_slice() {
            [group] => Ok(Response::Status(Box::new(self.group_status(group, is_fresh).await))),
            [] if !is_fresh => Err(BatchError::no_quorum()),
            [] => {
                let unknown =
                    || format!("there is no batch named {name:.128}; `phalanx batch ls` lists the batches");
                let message = self.parts.schedules.explain_missing_run(name).unwrap_or_else(unknown);
                Err(BatchError::new(BatchErrorKind::NotFound, message))
            }
            several => Err(BatchError::conflict(format!(
                "a merge or restore of the cluster state has left several batches named {name}; use an ID: {}",
                several.iter().map(|group| group.id.to_string()).collect::<Vec<_>>().join(", ")
            ))),
        }
    }

    pub(super) async fn list(&self, after: &str) -> Result<Response, BatchError> {
        let catalog = &self.parts.catalog;
        let is_fresh = catalog.refresh().await?;
        if !is_fresh && catalog.entries().borrow().is_empty() {
            return Err(BatchError::no_quorum());
        }
        let batches = catalog.groups(|entry| entry.header.spec.group_name() > after);
        // The cursor is a name, so batches with the same name stay on one page.
        let names = batches.chunk_by(|a, b| a.name() == b.name());
        let mut queries = Vec::new();
        for group in names.take(LIST_MAX).flatten() {
            queries.push(self.group_status(group, is_fresh));
        }
        let (mut page, mut bytes) = (Vec::<Status>::new(), 0);
        for mut status in join_all(queries).await {
            status.spec.abridge();
            bytes += encoded_len(&status);
            if bytes > PAGE_BYTES_MAX && page.last().is_some_and(|last| last.spec.name != status.spec.name) {
                break;
            }
            page.push(status);
        }
        Ok(Response::List(page))
    }

    pub(super) async fn results(
        &self,
        id: BatchId,
        cursor: u64,
        filter: Filter,
        wait: Duration,
    ) -> Result<Response, BatchError> {
        let stored = self.batch(id, |_| true).await?;
        let is_redacted = match (filter, self.may_read_output(&stored.entry.header.spec)) {
            (Filter::Timings, _) | (Filter::Summaries { .. }, Err(_)) => true,
            (_, permission) => permission.map(|()| false)?,
        };
        let is_ready = |entry: &Entry, is_fresh| {
            entry.progress.pages > cursor || entry.state().is_certainly_finished(is_fresh)
        };
        let (group, is_fresh) = self.observe(id, wait, is_ready).await?;
        let stored = &group.members[0].1;
        let pages = stored.entry.progress.pages;
        if is_fresh && cursor > pages {
            return Err(BatchError::conflict(
                "the batch has fewer results than were read before, because the cluster state was restored, \
                 recovered or merged; read its results from the start",
            ));
        }
        let cursor = self.parts.catalog.first_page(id, stored, cursor, filter).await?;
        let (mut results, cursor) = self.parts.catalog.scan(id, stored, cursor, filter).await?;
        self.parts.catalog.complete_cancelled(id, stored, &mut results).await;
        results.iter_mut().filter(|_| is_redacted).for_each(ItemResult::redact);
        // A retry that this replica lacks may have superseded a failure.
        let is_doubtful = !is_fresh && matches!(filter, Filter::Final | Filter::Failed | Filter::Attempts);
        if is_doubtful && results.iter().any(|result| result.end.failure.is_some()) {
            return Err(BatchError::no_quorum());
        }
        let is_caught_up = cursor >= pages;
        let is_end = is_caught_up && stored.entry.state().is_certainly_finished(is_fresh);
        Ok(Response::Results { results, cursor, is_caught_up, is_end })
    }

    pub(super) async fn items(&self, id: BatchId, indexes: &[u64]) -> Result<Response, BatchError> {
        let has_all = |stored: &Stored| indexes.iter().all(|index| *index < stored.entry.header.items);
        let stored = self.batch(id, has_all).await?;
        let header = &stored.entry.header;
        self.may_read_output(&header.spec)?;
        if !has_all(&stored) {
            return Err(BatchError::invalid(format!(
                "batch {} has only {} items",
                header.spec.name, header.items
            )));
        }
        // The values are a part of the command line, which may contain passwords.
        if self.may_run(&header.spec).is_err() {
            return Ok(Response::Items(vec![Default::default(); indexes.len()]));
        }
        let (mut items, mut bytes, mut pages) = (Vec::new(), 0, Vec::<(u64, Items)>::new());
        for index in indexes {
            let find = |(first, page): &(u64, Items)| page.get(index.checked_sub(*first)?);
            let mut item = pages.iter().find_map(find);
            if item.is_none() && pages.len() < ITEM_PAGES_MAX {
                pages.push(self.parts.catalog.items(id, *index).await?);
                item = pages.last().and_then(find);
            }
            bytes += item.as_ref().map_or(0, encoded_len);
            let Some(item) = item.filter(|_| bytes <= PAGE_BYTES_MAX) else { break };
            items.push(item);
        }
        Ok(Response::Items(items))
    }
}
