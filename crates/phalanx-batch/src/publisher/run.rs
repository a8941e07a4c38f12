//! Publishes the result files of one batch or pipeline to its output directory or S3 bucket.
//!
//! Files are saved through a [`Session`], and a new one follows if it fails. The *members* of a group are the steps of the
//! pipeline, or the single batch.

use std::time::Duration;

use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, sleep, timeout_at};

use super::Publisher;
use super::session::Session;
use crate::catalog::{Group, Stored};
use crate::model::BatchState;
use crate::model::entry::{Entry, Phase, Publication};
use crate::model::in_place::Unsaved;
use crate::output::{FindingKind, Rules};
use crate::routes::{self, Problem, Subject, Synced};

/// The initial and the maximum backoff. The backoff doubles after each consecutive failure.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The interval of the requests that keep an idle session open.
const KEEP_ALIVE: Duration = Duration::from_secs(120);

pub(super) struct Run {
    publisher: Publisher,
    id: BatchId,
    session: Session,
    backoff: Duration,
}

fn publication(entry: &Entry) -> Publication {
    entry.publication.as_deref().cloned().unwrap_or_default()
}

/// Returns the members whose items have all ended, but whose publication has not been recorded as complete yet.
fn ended_members(group: &Group) -> impl Iterator<Item = (BatchId, &Stored)> {
    let members = group.members.iter().map(|(id, stored)| (*id, &**stored));
    members.filter(|(_, stored)| stored.entry.is_publishing() && stored.entry.ending().is_some())
}

/// Returns the failure of a strict batch or pipeline whose destination has this condition.
fn strict_failure(kind: &FindingKind) -> Unsaved {
    let reason = match kind {
        FindingKind::Replaced(_) => "its results have replaced other files",
        FindingKind::Changed(_) => "results were deleted or changed after they had been saved",
        FindingKind::Others(_) => "its output directory has files that are not results",
    };
    Unsaved { count: 1, first: format!("the batch is strict, and {reason}") }
}

impl Run {
    pub(super) fn new(publisher: Publisher, id: BatchId) -> Self {
        Self { session: Session::new(publisher.clone()), publisher, id, backoff: BACKOFF_MIN }
    }

    /// Publishes new results whenever the catalog changes, until the future is dropped.
    pub(super) async fn run(mut self) {
        let mut entries = self.publisher.catalog.entries();
        loop {
            entries.borrow_and_update();
            let group = self.publisher.catalog.group(self.id).ok().filter(|group| !group.lacks_steps());
            if let Some(group) = group
                && let Err(problem) = Box::pin(self.advance(&group)).await
            {
                self.fail(&group, &problem).await;
                continue;
            }

            let since = if self.session.is_open() { self.session.used_at } else { Instant::now() };
            if let Ok(Err(_)) = timeout_at(since + KEEP_ALIVE, entries.changed()).await {
                return;
            }
        }
    }

    /// Abandons the session after a failure, and waits for the backoff. The problem appears in the batch's status only from
    /// the second consecutive failure on, because another worker usually takes over.
    async fn fail(&mut self, group: &Group, problem: &Problem) {
        tracing::debug!(batch = group.name(), %problem, "cannot save the files of a batch; retrying");
        let worker = self.session.reset();
        self.session.failed.extend(worker.map(|worker| worker.name));

        if let Problem::MarkerDeleted = problem {
            let _ = self.fail_members(group, problem).await;
        }
        if self.backoff > BACKOFF_MIN {
            let is_affected =
                |entry: &Entry| entry.awaits_listing() || entry.ending().is_some() || entry.succeeded() > 0;
            let shown =
                group.members.iter().find(|(_, it)| it.entry.is_publishing() && is_affected(&it.entry));
            let _ = self.set_obstacle(group, shown.map(|(id, _)| (*id, problem.to_string()))).await;
        }
        sleep(self.backoff).await;
        self.backoff = BACKOFF_MAX.min(2 * self.backoff);
    }

    /// Fails the members whose items have ended, because their files are lost.
    async fn fail_members(&self, group: &Group, problem: &Problem) -> Result<(), Problem> {
        let unsaved = Unsaved { count: 1, first: problem.to_string() };
        let changes = Vec::from_iter(ended_members(group).map(|(id, stored)| {
            let covers = stored.entry.ending();
            (id, stored, Publication { covers, unsaved: Some(unsaved.clone()), ..Publication::default() })
        }));

        if changes.is_empty() {
            return Ok(());
        }
        self.publisher.catalog.record_publications(changes).await?;
        Ok(())
    }

    /// Records why the files of one member cannot be published for now, and clears that reason for all other members. `None`
    /// clears it for every member.
    async fn set_obstacle(&self, group: &Group, obstacle: Option<(BatchId, String)>) -> Result<(), Problem> {
        let mut changes = Vec::new();
        for (id, stored) in &group.members {
            let recorded = publication(&stored.entry);
            let obstacle = obstacle.clone().filter(|(member, _)| member == id).map(|(_, problem)| problem);
            if recorded.obstacle != obstacle {
                changes.push((*id, &**stored, Publication { obstacle, ..recorded }));
            }
        }

        if changes.is_empty() {
            return Ok(());
        }
        self.publisher.catalog.record_publications(changes).await?;
        Ok(())
    }

    /// Saves the new results, and completes the publication of each member whose items have all ended.
    async fn advance(&mut self, group: &Group) -> Result<(), Problem> {
        let entries = || group.members.iter().map(|(_, stored)| &stored.entry);
        if entries().any(|entry| entry.current_publication().is_some_and(|it| it.is_cleaning)) {
            return self.clean(group).await;
        }
        if !entries().any(Entry::is_publishing) {
            return Ok(());
        }
        if entries().any(Entry::awaits_listing) {
            let Publisher { catalog, cluster, .. } = &self.publisher;
            self.let_items_start(group);
            routes::prepare(catalog, cluster, group, &mut self.session.failed).await?;
            self.backoff = BACKOFF_MIN;
            return Ok(());
        }

        for (id, stored) in group.members.iter().filter(|(_, it)| it.entry.header.phase != Phase::Cancelled) {
            self.session.advance(group, *id, stored).await?;
        }
        if self.session.is_open() && self.session.used_at.elapsed() >= KEEP_ALIVE {
            self.session.keep_alive(group).await?;
        }

        if ended_members(group).next().is_some() {
            self.end_members(group).await?;
        } else {
            if self.session.is_sync_due(group) {
                let synced = self.session.sync(group).await?;
                self.session.record_delivery(group, &synced).await?;
            }
            self.set_obstacle(group, None).await?;
        }

        self.let_items_start(group);
        self.session.failed.clear();
        self.backoff = BACKOFF_MIN;
        Ok(())
    }

    /// Tells a local run that all recorded results have been uploaded, so that it can start further items.
    fn let_items_start(&self, group: &Group) {
        let Some(local) = &self.publisher.local else { return };
        for (id, stored) in &group.members {
            if group.destination(&stored.entry.header.spec).is_some() {
                local.release_delivered(*id, &[]);
            }
        }
    }

    /// Makes the saved files durable. Then records a publication for each member whose items have ended.
    async fn end_members(&mut self, group: &Group) -> Result<(), Problem> {
        let entries = || group.members.iter().map(|(_, stored)| &stored.entry);
        let is_last = entries().all(|entry| entry.ending().is_some());
        let has_succeeded = entries().all(|entry| entry.state_of_items() == BatchState::Succeeded);
        let place = group.first().header.spec.route().results;

        // Without an open session there are no files to sync, so no worker is needed. The exception is a batch that has
        // succeeded, whose destination still has to be inspected.
        let synced = match (self.session.is_open() || (has_succeeded && place.is_published()), is_last) {
            (true, true) => self.session.finish(group, has_succeeded).await?,
            (true, false) => self.session.sync(group).await?,
            (false, _) => Synced::default(),
        };

        let rules = Rules { allows_replacing: true, ..Rules::of(group.specs()) };
        let refusal = match &synced.report {
            Some(report) if has_succeeded => report.failure(rules),
            _ => None,
        };

        self.session.record_delivery(group, &synced).await?;

        let mut changes = Vec::new();
        for (id, stored) in ended_members(group) {
            let own = synced.unsaved.iter().find(|(member, _)| *member == id).map(|(_, it)| it.clone());
            let publication = Publication {
                covers: stored.entry.ending(),
                // Delete the hidden files only after a success, because a retry of a failed batch needs them.
                is_cleaning: has_succeeded && place.has_hidden_files(),
                unsaved: own.or_else(|| refusal.as_ref().map(strict_failure)),
                report: synced.report.clone(),
                ..Publication::default()
            };
            changes.push((id, stored, publication));
        }

        // The session's worker is kept only to delete the hidden files.
        let is_recorded = self.publisher.catalog.record_publications(changes).await?;
        if is_last && !(is_recorded && has_succeeded && place.has_hidden_files()) {
            self.session.reset();
        }
        Ok(())
    }

    async fn clean(&mut self, group: &Group) -> Result<(), Problem> {
        routes::clean(&self.publisher.cluster, &Subject::of(group), self.session.reset()).await;

        let cleaning = group.members.iter().filter(|(_, it)| publication(&it.entry).is_cleaning);
        let changes = cleaning
            .map(|(id, it)| (*id, &**it, Publication { is_cleaning: false, ..publication(&it.entry) }));
        self.publisher.catalog.record_publications(changes.collect()).await?;
        Ok(())
    }
}
