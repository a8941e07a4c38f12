//! Adds the items that a pipe delivers while their batch already runs.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use phalanx_batch::internal::{Addition, Change, Items, Writer};
use phalanx_batch::{BatchError, Batches};
use phalanx_jobs::items::BatchId;

use super::pages::Pages;
use super::untracked_files::Declarations;
use super::warnings::WarningSink;
use crate::error::invalid;

/// The number of items without a result at which the pipe is no longer read.
const LEAD_ITEMS: u64 = 20_000;

/// The interval at which the progress is checked while the pipe is not read.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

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
        let paced = checked.and_then(async |page| await_demand(&batches, id).await.map(|()| page));
        let added = Writer::new(&batches, id, None).add(id, paced.boxed_local(), Addition::Stream).await;
        added.and(batches.change(id, Change::Close).await)
    }
}

/// Waits until the batch needs further items, or has ended.
async fn await_demand(batches: &Batches, id: BatchId) -> Result<(), BatchError> {
    let mut wait = Duration::ZERO;
    loop {
        let status = batches.status(id, wait).await?;
        let ended = status.totals.succeeded + status.totals.failed;
        if status.items.saturating_sub(ended) < LEAD_ITEMS || status.state.is_finished() {
            return Ok(());
        }
        wait = CHECK_INTERVAL;
    }
}
