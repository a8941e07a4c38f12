//! Records the listing of a bucket or a directory, and starts or fails the batches that wait for it.

use phalanx_consensus::Transaction;
use phalanx_jobs::items::{BatchId, Item};

use super::page_writer::PageWriter;
use crate::catalog::layout::{PUBLICATION, child_key, encode};
use crate::catalog::{Catalog, Group, Stored};
use crate::model::entry::{Entry, Halt, Publication};
use crate::model::error::BatchError;
use crate::model::in_place::Unsaved;

impl Catalog {
    /// Stores all items of a batch at once. Returns false if the batch has changed.
    pub(crate) async fn record_listing(
        &self,
        id: BatchId,
        stored: &Stored,
        items: impl Iterator<Item = Item>,
    ) -> Result<bool, BatchError> {
        let mut writer = PageWriter::new(self, id, stored);
        // One transaction must refer to all pages.
        writer.space = 0;
        writer.fed.cursor = 1;

        for item in items {
            writer.push(item).await?;
        }
        self.commit_if_unchanged(writer.finish().await?).await
    }

    /// Lets the members that wait for the listing start. With a `failure`, they fail instead, until they are retried.
    pub(crate) async fn end_listing(&self, group: &Group, failure: Option<String>) -> Result<(), BatchError> {
        let mut transaction = Transaction::new();
        for (id, stored) in group.members.iter().filter(|(_, it)| it.entry.awaits_listing()) {
            let mut settings = stored.settings;
            let mut publication = Publication::default();
            match &failure {
                None => settings.gate.is_waiting = false,
                Some(message) => {
                    settings.gate.halt = Some(Halt::Storage);
                    publication.covers = Entry { gate: settings.gate, ..stored.entry.clone() }.ending();
                    publication.unsaved = Some(Unsaved { count: 1, first: message.clone() });
                }
            }

            transaction = self.write_settings(transaction, *id, stored, settings);
            transaction = transaction.put(child_key(*id, PUBLICATION), encode(&publication));
        }
        self.commit_if_unchanged(transaction).await.map(drop)
    }
}
