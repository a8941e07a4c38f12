//! Adds the items that a pipe delivers while their batch already runs.

use futures_util::StreamExt;
use phalanx_batch::internal::{Addition, Change, Items, Writer};
use phalanx_batch::{BatchError, Batches};
use phalanx_jobs::items::BatchId;

use super::pages::Pages;
use super::untracked_files::Declarations;
use super::warnings::WarningSink;
use crate::error::invalid;

/// The rest of a pipe.
pub struct ItemStream {
    pub(super) pages: Pages,
    /// The declarations of a cached batch, until an untracked path has been reported.
    pub(super) check: Option<(Declarations, WarningSink)>,
}

impl ItemStream {
    /// Adds the items to the queue `id`, and closes it when the pipe ends or has an invalid item.
    pub async fn add_to(self, batches: &Batches, id: BatchId) -> Result<(), BatchError> {
        let Self { pages, mut check } = self;
        let checked = pages.into_stream().map(|page| {
            if let (Ok(Items::List(items)), Some((declarations, warnings))) = (&page, &check)
                && let Some(text) = declarations.check_items(items)
            {
                warnings.input(&text).map_err(invalid)?;
                check = None;
            }
            page
        });

        let batches = batches.persistent();
        let added = Writer::new(&batches, id, None).add(id, checked.boxed_local(), Addition::Stream).await;
        added.and(batches.change(id, Change::Close).await)
    }
}
