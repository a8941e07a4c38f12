//! Passes the recorded results of a batch or pipeline to one writer, and records what has been delivered.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::StreamExt;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

use super::Publisher;
use crate::catalog::{Delivered, Group, Stored};
use crate::model::backend::Filter;
use crate::model::encoded_len;
use crate::model::error::BatchError;
use crate::output::{Destination, list_outputs};
use crate::routes::{
    self, CALL_BYTES, FoundWorker, Outputs, Problem, Protection, ResultWriter, Rival, Subject, Synced,
};

/// The number of unsaved items that the record of a delivery can hold.
const UNSAVED_MAX: usize = 4_096;

impl From<BatchError> for Problem {
    fn from(error: BatchError) -> Self {
        Self::Temporary(error.to_string())
    }
}

/// The progress of one writer, which is opened when it is first needed.
pub(super) struct Session {
    publisher: Publisher,
    writer: Option<Box<dyn ResultWriter>>,
    /// The protection that the writer has.
    protection: Option<Protection>,
    members: SortedMap<BatchId, Member>,
    /// The workers whose sessions have failed since the last success.
    pub(super) failed: Vec<NodeId>,
    /// When the writer was last used.
    pub(super) used_at: Instant,
    synced_at: Instant,
}

/// The progress for a batch or step.
#[derive(Default)]
struct Member {
    /// The number of result pages that the writer has received.
    cursor: u64,
    /// The items with a file that could not be saved. It stops growing beyond [`UNSAVED_MAX`].
    unsaved: BTreeSet<u64>,
    /// In a local run, the items whose files have been saved, and wait for the record of their delivery.
    unreleased: Vec<u64>,
}

impl Session {
    pub(super) fn new(publisher: Publisher) -> Self {
        Self {
            publisher,
            writer: None,
            protection: None,
            members: SortedMap::new(),
            failed: Vec::new(),
            used_at: Instant::now(),
            synced_at: Instant::now(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.writer.is_some()
    }

    /// Drops the writer and its progress, and returns its worker.
    pub(super) fn reset(&mut self) -> Option<FoundWorker> {
        self.members.clear();
        self.protection = None;
        self.writer.take().map(|writer| writer.worker().clone())
    }

    /// Returns the writer, after opening one if there is none.
    async fn writer(&mut self, group: &Group) -> Result<&mut Box<dyn ResultWriter>, Problem> {
        let Publisher { catalog, cluster, .. } = &self.publisher;
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let mut writer = routes::open_writer(cluster, Subject::of(group), &mut self.failed).await?;
                catalog.mark_overtaken(group).await?;
                if let Some(rival) = catalog.latest_rival(group) {
                    let submitted_ms = rival.first().header.created_ms;
                    writer.outdate(Rival { submitted_ms, age: catalog.age(&rival) }).await?;
                }

                self.synced_at = Instant::now();
                writer
            }
        };
        let writer = self.writer.insert(writer);

        // During a long delivery, the batch may have been overtaken or retried since `group` was read.
        let current = catalog.group(group.id)?;
        let overtaken_by = current.overtaken_by().map(str::to_owned);
        let needs_protection = match &self.protection {
            Some(protection) => protection.overtaken_by != overtaken_by,
            None => overtaken_by.is_some() || catalog.may_be_late(&current),
        };
        if needs_protection {
            let protection = Protection { age: catalog.age(&current), overtaken_by };
            writer.protect(protection.clone()).await?;
            self.protection = Some(protection);
        }

        self.used_at = Instant::now();
        Ok(writer)
    }

    /// Keeps an idle writer open.
    pub(super) async fn keep_alive(&mut self, group: &Group) -> Result<(), Problem> {
        let nothing = Outputs { batch: group.id, destination: Destination::Top, outputs: Vec::new() };
        self.writer(group).await?.save(nothing).await.map(drop)
    }

    /// Passes the results of a member that the writer has not received yet.
    pub(super) async fn advance(
        &mut self,
        group: &Group,
        id: BatchId,
        stored: &Stored,
    ) -> Result<(), Problem> {
        let recorded = stored.entry.progress.pages;
        let mut cursor = self.members.entry(id).or_default().cursor;
        if cursor > recorded {
            return Err("the cluster state was restored, recovered or merged".to_owned().into());
        }
        let Some(destination) = group.destination(&stored.entry.header.spec) else { return Ok(()) };

        let delivered = stored.delivery.delivered.pages.min(recorded);
        while cursor < recorded {
            let end = if cursor < delivered { delivered } else { recorded };
            cursor = self.pass(group, (id, stored), &destination, cursor..end).await?;
            self.members.entry(id).or_default().cursor = cursor;
        }
        Ok(())
    }

    /// Passes the results on some of the `pages` to the writer, and returns the position of the next page.
    async fn pass(
        &mut self,
        group: &Group,
        (id, stored): (BatchId, &Stored),
        destination: &Destination,
        pages: Range<u64>,
    ) -> Result<u64, Problem> {
        let Publisher { catalog, files, local, .. } = self.publisher.clone();
        let record = &stored.delivery.delivered;
        let are_pages_delivered = pages.start < record.pages;

        let (results, next) = catalog.scan_pages(id, stored, pages, Filter::Final).await?;
        let successes = results.into_iter().filter(|result| result.end.failure.is_none());
        let mut results = Vec::from_iter(successes.map(|result| (result.index, result.end)));
        catalog.name_outputs(id, stored, &mut results).await?;

        let chunks = files.store(group.id, stored.entry.header.spec.data_set.as_deref());
        let part = |outputs| Outputs { batch: id, destination: destination.clone(), outputs };
        let mut outputs = Vec::new();
        let mut bytes = 0;
        let mut is_delivered = false;
        for (index, end) in &results {
            let is_item_delivered = are_pages_delivered && !record.unsaved.contains(index);
            if is_item_delivered != is_delivered {
                self.send(group, part(std::mem::take(&mut outputs)), is_delivered).await?;
                is_delivered = is_item_delivered;
                bytes = 0;
            }

            let mut listed = list_outputs(*index, end, &*chunks);
            while let Some((index, output)) = listed.next().await {
                let output = output
                    .map_err(|error| format!("cannot list the files of item {}: {error}", index + 1))?;
                bytes += encoded_len(&output);
                outputs.push((index, output));
                if bytes >= CALL_BYTES {
                    self.send(group, part(std::mem::take(&mut outputs)), is_delivered).await?;
                    bytes = 0;
                }
            }
        }
        self.send(group, part(outputs), is_delivered).await?;

        if local.is_some() {
            self.members.entry(id).or_default().unreleased.extend(results.iter().map(|(index, _)| index));
        }
        Ok(next)
    }

    async fn send(&mut self, group: &Group, outputs: Outputs, is_delivered: bool) -> Result<(), Problem> {
        if outputs.outputs.is_empty() {
            return Ok(());
        }

        let id = outputs.batch;
        let writer = self.writer(group).await?;
        if is_delivered {
            return writer.note_delivered(outputs).await;
        }

        let items = writer.save(outputs).await?;
        let unsaved = &mut self.members.entry(id).or_default().unsaved;
        if unsaved.len() <= UNSAVED_MAX {
            unsaved.extend(items);
        }
        Ok(())
    }

    /// Returns whether the writer has saved results that it is time to make durable.
    pub(super) fn is_sync_due(&self, group: &Group) -> bool {
        let Some(writer) = &self.writer else { return false };
        let has_news =
            group.members.iter().any(|(id, stored)| self.cursor(*id) > stored.delivery.delivered.pages);
        has_news && self.synced_at.elapsed() >= writer.sync_interval()
    }

    fn cursor(&self, id: BatchId) -> u64 {
        self.members.get(&id).map_or(0, |member| member.cursor)
    }

    /// Makes the saved files durable.
    pub(super) async fn sync(&mut self, group: &Group) -> Result<Synced, Problem> {
        self.synced_at = Instant::now();
        self.writer(group).await?.sync().await
    }

    /// Makes the saved files durable, and inspects the destination. The writer is unusable afterwards.
    pub(super) async fn finish(&mut self, group: &Group, has_succeeded: bool) -> Result<Synced, Problem> {
        // Further batches may have ended since the writer was opened.
        self.publisher.catalog.mark_overtaken(group).await?;
        self.writer(group).await?.finish(has_succeeded).await
    }

    /// Records the delivery that `synced` has confirmed.
    pub(super) async fn record_delivery(&mut self, group: &Group, synced: &Synced) -> Result<(), Problem> {
        let mut changes = Vec::new();
        for (id, stored) in &group.members {
            let Some(member) = self.members.get(id) else { continue };
            let delivered = Delivered { pages: member.cursor, unsaved: member.unsaved.clone() };
            let record = &stored.delivery.delivered;

            // If the exceptions are unknown or too many, the record stays behind, and a retry saves more than it must.
            let has_unsaved = synced.unsaved.iter().any(|(batch, _)| batch == id);
            let is_exact = !has_unsaved || (1..=UNSAVED_MAX).contains(&member.unsaved.len());
            if is_exact && delivered.pages >= record.pages && delivered != *record {
                changes.push((*id, &**stored, delivered));
            }
        }
        if !changes.is_empty() && !self.publisher.catalog.record_deliveries(&changes).await? {
            return Ok(());
        }

        if let Some(local) = &self.publisher.local {
            for (id, member) in self.members.iter_mut() {
                local.release_delivered(*id, &std::mem::take(&mut member.unreleased));
            }
        }
        Ok(())
    }
}
