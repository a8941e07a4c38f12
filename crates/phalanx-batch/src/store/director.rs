//! Surveys, collects and retires storage workers, which cannot read the cluster state.
//!
//! The [coordinator](super::audit) polls their inventories. Two directors at once only repeat each other's work.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_node::internal::{Records, Write};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::coordination::Peers;
use super::disk::Inventory;
use super::evacuation::Evacuation;
use super::maintenance::{Context, RETRY_INTERVAL, Step, confirmed_plan, doomed};
use super::placement::{Listed, Stage, TABLE, listed};
use super::replicas::{REQUEST_TIMEOUT, Replicas};
use super::server::{Reply, Request};

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The listed workers, each with its inventory if it has responded.
pub(super) type Survey = Vec<(Listed, Option<Inventory>)>;

#[derive(Clone)]
pub(super) struct Director {
    pub(super) replicas: Arc<Replicas>,
    pub(super) records: Records,
    /// Empty on all nodes but the director.
    pub(super) survey: watch::Sender<Arc<Survey>>,
    pub(super) peers: Peers,
}

impl Director {
    pub(super) async fn run(self, cx: Arc<dyn Context>) {
        join(self.poll(&*cx), self.retire()).await;
    }

    pub(super) async fn inventory(&self, node: &NodeId) -> Option<Inventory> {
        match timeout(REQUEST_TIMEOUT, self.replicas.call(node, &Request::Inventory)).await {
            Ok((_, Ok(Reply::Inventory(inventory)))) => Some(inventory),
            _ => None,
        }
    }

    pub(super) async fn take_survey(&self) -> Survey {
        let ask = |worker: Listed| async move {
            let inventory = self.inventory(&worker.node).await;
            (worker, inventory)
        };
        join_all(listed(&self.records).into_iter().map(ask)).await
    }

    async fn poll(&self, cx: &dyn Context) {
        let mut changes = self.records.changes();
        loop {
            let is_director = !listed(&self.records).is_empty() && self.peers.is_coordinator().await;
            let survey = Arc::new(if is_director { self.take_survey().await } else { Survey::new() });
            self.survey.send_replace(survey.clone());
            let mut work = Vec::new();
            for (worker, inventory) in survey.iter() {
                work.extend(inventory.as_ref().map(|inventory| self.direct(cx, worker, inventory)));
            }
            join_all(work).await;
            // Without storage workers there is no timer.
            while survey.is_empty() && listed(&self.records).is_empty() {
                if changes.changed().await.is_err() {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Applies a worker's stage to it, and deletes its removed holders. The next poll repeats what fails.
    async fn direct(&self, cx: &dyn Context, worker: &Listed, inventory: &Inventory) -> Option<()> {
        let call = |request| async move { self.replicas.call(&worker.node, &request).await.1.ok() };
        let must_seal = worker.stage != Stage::Active;
        if inventory.is_sealed != must_seal || worker.stage == Stage::Emptying {
            self.records.catch_up().await.ok().filter(|()| listed(&self.records).contains(worker))?;
            call(Request::Seal(must_seal)).await?;
        }
        if worker.stage == Stage::Emptying {
            call(Request::Clear).await?;
            return self.advance(worker, None).await;
        }
        let known = inventory.holders.iter().filter_map(|(id, it)| Some((*id, it.clone()?.0)));
        let records: SortedMap<_, _> = known.collect();
        let steps = confirmed_plan(&self.replicas, cx, &records, |id| records.contains_key(id)).await?;
        let removed = doomed(&steps);
        if !removed.is_empty() {
            call(Request::Remove(removed)).await;
        }
        for (holder, step) in steps {
            if let Step::Write(record) = step {
                call(Request::SetRecord(holder, record)).await?;
            }
        }
        Some(())
    }

    async fn advance(&self, worker: &Listed, stage: Option<Stage>) -> Option<()> {
        let name = worker.node.as_str();
        let write = Write::new().if_revision(TABLE, name, Some(worker.revision));
        let write = match stage {
            Some(stage) => write.put(TABLE, name, vec![stage as u8]),
            None => write.delete(TABLE, name),
        };
        self.records.commit(write).await.ok().map(drop)
    }

    /// Copies the chunks of each retiring worker once it refuses writes, and then lets it delete them.
    async fn retire(&self) {
        let mut surveys = self.survey.subscribe();
        while surveys.changed().await.is_ok() {
            let survey = surveys.borrow_and_update().clone();
            for (worker, inventory) in survey.iter() {
                if worker.stage == Stage::Retiring && inventory.as_ref().is_some_and(|it| it.is_sealed) {
                    self.evacuate(worker).await;
                }
            }
        }
    }

    async fn evacuate(&self, worker: &Listed) {
        let progress = watch::Sender::default();
        let evacuation = Evacuation::new(&self.replicas, &worker.node, &progress);
        let mut changes = self.records.changes();
        let is_cancelled =
            async { while listed(&self.records).contains(worker) && changes.changed().await.is_ok() {} };

        let copied = tokio::select! {
            biased;
            () = is_cancelled => return,
            copied = evacuation.copy_from(std::slice::from_ref(&worker.node)) => copied,
        };
        match copied {
            Ok(()) => drop(self.advance(worker, Some(Stage::Emptying)).await),
            Err(error) => {
                tracing::warn!(node = %worker.node, %error, "cannot copy the files of a retiring worker; retrying");
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
