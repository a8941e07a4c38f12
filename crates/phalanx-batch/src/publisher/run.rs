//! Publishes the result files of one batch or pipeline to its output directory or S3 bucket.
//!
//! Files are saved through a session with a worker. If the session fails, a new one starts again from the first result. The
//! *members* of a group are the steps of the pipeline, or the single batch.

use std::time::Duration;

use futures_util::StreamExt;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use tokio::time::{Instant, sleep, timeout_at};

use super::buckets::Buckets;
use super::uploads::Uploads;
use super::worker::{CALL_BYTES, Worker, clean};
use super::{Publisher, listing};
use crate::catalog::{Group, Stored};
use crate::model::backend::Filter;
use crate::model::entry::{Entry, Phase, Publication};
use crate::model::error::BatchError;
use crate::model::in_place::{DirectoryReport, Unsaved};
use crate::model::{BatchState, encoded_len};
use crate::output::{Destination, FindingKind, Output, Rules, list_outputs};
use crate::routes::shared::{Problem, Request, Response, SavedOutput, SessionRequest, Synced};

/// The initial and the maximum backoff. The backoff doubles after each consecutive failure.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The interval of the requests that keep an idle session open.
const KEEP_ALIVE: Duration = Duration::from_secs(120);

enum Session {
    /// A session with a worker that writes to the output directory.
    Directory {
        worker: Worker,
        id: u64,
    },
    Bucket(Box<Uploads>),
}

pub(super) struct Run {
    publisher: Publisher,
    id: BatchId,
    session: Option<Session>,
    /// For each member, the number of result pages that the current session has saved.
    cursors: SortedMap<BatchId, u64>,
    /// The workers whose sessions have failed since the last success.
    failed: Vec<NodeId>,
    backoff: Duration,
    keep_alive_at: Instant,
}

#[expect(clippy::needless_pass_by_value, reason = "an argument of `map_err`")]
fn text(error: BatchError) -> Problem {
    Problem::Temporary(error.to_string())
}

fn publication(entry: &Entry) -> Publication {
    entry.publication.as_deref().cloned().unwrap_or_default()
}

/// Returns the members whose items have all ended, but whose publication has not been recorded as complete yet.
fn ended_members(group: &Group) -> impl Iterator<Item = (BatchId, &Stored)> {
    let members = group.members.iter().map(|(id, stored)| (*id, &**stored));
    members.filter(|(_, stored)| stored.entry.is_publishing() && stored.entry.ending().is_some())
}

/// Returns the reason to fail a strict batch or pipeline, if `report` shows a problem in its output directory.
fn strict_failure(group: &Group, report: &DirectoryReport) -> Option<Unsaved> {
    let reason = match report.failure(Rules { allows_replacing: true, ..Rules::of(group.specs()) })? {
        FindingKind::Replaced(_) => "its results have replaced other files",
        FindingKind::Changed(_) => "results were deleted or changed after they had been saved",
        FindingKind::Others(_) => "its output directory has files that are not results",
    };
    Some(Unsaved { count: 1, first: format!("the batch is strict, and {reason}") })
}

impl Run {
    pub(super) fn new(publisher: Publisher, id: BatchId) -> Self {
        Self {
            publisher,
            id,
            session: None,
            cursors: SortedMap::new(),
            failed: Vec::new(),
            backoff: BACKOFF_MIN,
            keep_alive_at: Instant::now(),
        }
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

            let deadline =
                if self.session.is_some() { self.keep_alive_at } else { Instant::now() + KEEP_ALIVE };
            if let Ok(Err(_)) = timeout_at(deadline, entries.changed()).await {
                return;
            }
        }
    }

    /// Abandons the session after a failure, and waits for the backoff. The problem appears in the batch's status only from
    /// the second consecutive failure on, because another worker usually takes over.
    async fn fail(&mut self, group: &Group, problem: &Problem) {
        tracing::debug!(batch = group.name(), %problem, "cannot save the files of a batch; retrying");
        self.failed.extend(self.session.take().map(|session| match session {
            Session::Directory { worker, .. } => worker.name,
            Session::Bucket(uploads) => uploads.worker().clone(),
        }));
        self.cursors.clear();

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
        self.publisher.catalog.record_publications(changes).await.map(drop).map_err(text)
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
        self.publisher.catalog.record_publications(changes).await.map(drop).map_err(text)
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
        if let Some(buckets) = self.buckets(group)
            && entries().any(Entry::awaits_listing)
        {
            listing::prepare(&self.publisher.catalog, &buckets, group, &mut self.failed).await?;
            self.backoff = BACKOFF_MIN;
            return Ok(());
        }

        for (id, stored) in group.members.iter().filter(|(_, it)| it.entry.header.phase != Phase::Cancelled) {
            self.save_member(group, *id, stored).await?;
        }
        if self.session.is_some() && self.keep_alive_at <= Instant::now() {
            self.save(group, group.id, &Destination::Top, Vec::new()).await?;
        }

        if ended_members(group).next().is_some() {
            self.end_members(group).await?;
        } else {
            self.set_obstacle(group, None).await?;
        }
        self.failed.clear();
        self.backoff = BACKOFF_MIN;
        Ok(())
    }

    /// Returns a handle for accessing the group's S3 buckets, or `None` if the group does not use S3.
    fn buckets(&self, group: &Group) -> Option<Buckets> {
        let Publisher { service, vault, .. } = &self.publisher;
        let keys = group.first().header.spec.s3()?.keys;
        Some(Buckets { service: service.clone(), vault: vault.clone(), keys })
    }

    async fn save_member(&mut self, group: &Group, id: BatchId, stored: &Stored) -> Result<(), Problem> {
        let Entry { header, progress, .. } = &stored.entry;
        let mut cursor = self.cursors.get(&id).copied().unwrap_or(0);
        if cursor > progress.pages {
            return Err("the cluster state was restored, recovered or merged".to_owned().into());
        }
        let Some(destination) = group.destination(&header.spec) else { return Ok(()) };

        let catalog = self.publisher.catalog.clone();
        let chunks = self.publisher.files.store(group.id, header.spec.data_set.as_deref());
        while cursor < progress.pages {
            let (results, next) = catalog.scan(id, stored, cursor, Filter::Final).await.map_err(text)?;
            let successes = results.into_iter().filter(|result| result.end.failure.is_none());
            let mut results = Vec::from_iter(successes.map(|result| (result.index, result.end)));
            catalog.name_outputs(id, stored, &mut results).await.map_err(text)?;

            let mut outputs = Vec::new();
            let mut bytes = 0;
            for (index, end) in &results {
                let mut listed = list_outputs(*index, end, &*chunks);
                while let Some((index, output)) = listed.next().await {
                    let output = output
                        .map_err(|error| format!("cannot list the files of item {}: {error}", index + 1))?;
                    bytes += encoded_len(&output);
                    outputs.push((index, output));
                    if bytes >= CALL_BYTES {
                        self.save(group, id, &destination, std::mem::take(&mut outputs)).await?;
                        bytes = 0;
                    }
                }
            }
            if !outputs.is_empty() {
                self.save(group, id, &destination, outputs).await?;
            }

            cursor = next;
            self.cursors.insert(id, cursor);
        }
        Ok(())
    }

    async fn save(
        &mut self,
        group: &Group,
        batch: BatchId,
        destination: &Destination,
        outputs: Vec<SavedOutput>,
    ) -> Result<(), Problem> {
        let size = |(_, output): &SavedOutput| match output {
            Output::File { file, .. } => file.content.size(),
            Output::EmptyDirectory(_) => 0,
        };
        let bytes = outputs.iter().map(size).fold(0, u64::saturating_add);
        let request = SessionRequest::Save { batch, destination: destination.clone(), outputs };
        self.call(group, request, bytes).await.map(drop)
    }

    /// Sends a request to the session. Opens a session first if there is none.
    async fn call(
        &mut self,
        group: &Group,
        request: SessionRequest,
        file_bytes: u64,
    ) -> Result<Response, Problem> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.open(group).await?,
        };
        let response = match self.session.insert(session) {
            Session::Directory { worker, id } => {
                worker.call(Request::Session(*id, request), file_bytes).await
            }
            Session::Bucket(uploads) => {
                uploads.serve(group, request).await.map_err(|it| it.to_string().into())
            }
        };
        self.keep_alive_at = Instant::now() + KEEP_ALIVE;
        response
    }

    async fn open(&mut self, group: &Group) -> Result<Session, Problem> {
        let Publisher { service, files, entropy, .. } = &self.publisher;
        if let Some((buckets, url)) = self.buckets(group).zip(group.first().header.spec.s3_output()) {
            let uploads =
                Uploads::open(buckets, files.clone(), entropy.clone(), (group, url), &mut self.failed).await;
            return Ok(Session::Bucket(Box::new(uploads.map_err(|error| error.to_string())?)));
        }

        let worker = match Worker::find(service, group, &self.failed).await {
            Err(_) if !self.failed.is_empty() => {
                self.failed.clear();
                Worker::find(service, group, &[]).await?
            }
            found => found?,
        };

        let id = entropy.bits64();
        let output = group.first().header.spec.fields.get().ok().flatten();
        if let Err(problem) = worker.call(Request::Open { session: id, output }, 0).await {
            self.failed.push(worker.name);
            return Err(problem);
        }
        Ok(Session::Directory { worker, id })
    }

    /// Makes the saved files durable. Then records a publication for each member whose items have ended.
    async fn end_members(&mut self, group: &Group) -> Result<(), Problem> {
        let entries = || group.members.iter().map(|(_, stored)| &stored.entry);
        let is_last = entries().all(|entry| entry.ending().is_some());
        let has_succeeded = entries().all(|entry| entry.state_of_items() == BatchState::Succeeded);

        // Without an open session there are no files to sync, so no worker is needed. The exception is an in-place batch that
        // has succeeded, whose output directory still has to be checked.
        let spec = &group.first().header.spec;
        let is_in_place = spec.in_place().is_some();
        let mut synced = Synced::default();
        if self.session.is_some() || (has_succeeded && is_in_place) {
            let request =
                if is_last { SessionRequest::Finish { has_succeeded } } else { SessionRequest::Sync };
            let Response::Synced(response) = self.call(group, request, 0).await? else {
                return Err("the worker has sent an invalid response".to_owned().into());
            };
            synced = response;
        }

        let Synced { unsaved, report } = synced;
        let refusal = match &report {
            Some(report) if has_succeeded => strict_failure(group, report),
            _ => None,
        };

        let mut changes = Vec::new();
        for (id, stored) in ended_members(group) {
            let own = unsaved.iter().find(|(member, _)| *member == id).map(|(_, it)| it);
            let publication = Publication {
                covers: stored.entry.ending(),
                // Delete the hidden files only after a success, because a retry of a failed batch needs them.
                is_cleaning: has_succeeded && is_in_place,
                unsaved: own.or(refusal.as_ref()).cloned(),
                report: report.clone(),
                ..Publication::default()
            };
            changes.push((id, stored, publication));
        }

        let is_recorded = self.publisher.catalog.record_publications(changes).await.map_err(text)?;
        if is_last && !(is_recorded && has_succeeded) {
            self.session = None;
            self.cursors.clear();
        }
        Ok(())
    }

    async fn clean(&mut self, group: &Group) -> Result<(), Problem> {
        let worker = match self.session.take() {
            Some(Session::Directory { worker, .. }) => Some(worker),
            _ => None,
        };
        clean(&self.publisher.service, group, worker).await;

        let cleaning = group.members.iter().filter(|(_, it)| publication(&it.entry).is_cleaning);
        let changes = cleaning
            .map(|(id, it)| (*id, &**it, Publication { is_cleaning: false, ..publication(&it.entry) }));
        self.publisher.catalog.record_publications(changes.collect()).await.map(drop).map_err(text)
    }
}
