//! Asks schedulers where items run, and their workers for details and output. Call it on the node's executor.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use phalanx_base::sorted::SharedSort;
use phalanx_base::{NodeId, fields};
use phalanx_jobs::items::BatchId;

use super::protocol::{self, EXCHANGE_TIMEOUT, call, encode};
use super::scheduler::{Placement, WorkerPlacement};
use super::{ACTIVITY_TIMEOUT, Call, Schedulers};
use crate::model::{LiveAttempt, RunId, RunningItem, RunningItems};

/// How long a list of running items waits for a worker.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(700);

/// The number of running items in one response.
const PAGE_ITEMS: usize = 1_200;

impl Schedulers {
    /// Returns `None` if the scheduler is too old or does not respond.
    pub(crate) async fn running_items(&self, id: BatchId, indexes: Range<u64>) -> Option<RunningItems> {
        let reply = self.ask(id, Call::Placement(indexes), ACTIVITY_TIMEOUT).await?;
        let Placement { workers, is_known } = fields::decode(&reply).ok()?;
        let mut items = join_all(workers.into_iter().map(|it| self.items_on(id, it))).await.concat();
        items.shared_sort_by_key(|item| (item.index, item.is_unreachable));
        items.dedup_by_key(|item| item.index);
        let next = items.get(PAGE_ITEMS).map(|item| item.index);
        items.truncate(PAGE_ITEMS);
        Some(RunningItems { items, next, is_known, now_ms: 0 })
    }

    async fn items_on(&self, id: BatchId, placement: WorkerPlacement) -> Vec<RunningItem> {
        let WorkerPlacement { worker, is_unreachable, running, active } = placement;
        let item = |index, live| RunningItem { index, worker: worker.clone(), is_unreachable, live };
        match if is_unreachable { None } else { self.inspect(worker.clone(), Some(id)).await } {
            Some(found) => {
                let granted = found.into_iter().filter(|(_, index, _)| active.contains(*index));
                granted.map(|(_, index, live)| item(index, Some(live))).collect()
            }
            None => running.iter().flatten().map(|index| item(index, None)).collect(),
        }
    }

    pub(crate) async fn inspect(
        &self,
        worker: NodeId,
        only: Option<BatchId>,
    ) -> Option<Vec<(BatchId, u64, LiveAttempt)>> {
        let reply = call(&self.service, worker, encode(&protocol::Call::Inspect(only)), INSPECT_TIMEOUT);
        tokio::time::timeout(INSPECT_TIMEOUT, reply).await.ok()?
    }

    pub(crate) async fn output(
        &self,
        id: BatchId,
        worker: NodeId,
        run: RunId,
        offsets: [u64; 2],
    ) -> Option<[Bytes; 2]> {
        call(&self.service, worker, encode(&protocol::Call::Output(id, run, offsets)), EXCHANGE_TIMEOUT / 2)
            .await?
    }
}
