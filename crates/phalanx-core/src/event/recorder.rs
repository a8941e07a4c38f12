//! Plugs the event log into a node: records the kernel's changes as cluster events, and exports their counts.

use std::future::ready;

use futures_util::future::BoxFuture;
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::{WorkerChange, WorkerView};
use phalanx_membership::driver::Events;
use phalanx_node_core::internal::{Definition, Families, Node, Service, metric_definitions};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use super::event_log::EventLog;
use super::events::ClusterEvent;
use super::partition::PartitionDetector;

metric_definitions! {
    REDELIVERED "phalanx_events_redelivered_total" Counter Control []
        "Duplicate task events that were dropped after a lost link or a worker's move."
    SUSPICIONS "phalanx_suspicions_total" Counter Control [] "Times this node suspected another control node of failure."
}

impl Service for EventLog {
    fn attach(&self, node: &Node) {
        let log = self.clone();

        #[cfg(feature = "control")]
        if let Some(control) = &node.control {
            let recording = record_control(log, control.membership.subscribe(), control.service.subscribe());
            return node.spawn.spawn(Box::pin(recording));
        }
        node.spawn.spawn(Box::pin(record_worker(log, node.boot.node.clone(), node.worker.view())));
    }

    fn metrics(&self) -> &'static [Definition] {
        DEFINITIONS
    }

    fn collect<'a>(&'a self, families: &'a mut Families) -> BoxFuture<'a, ()> {
        let counts = self.counts();
        families.count(REDELIVERED, &[], counts.redelivered);
        families.count(SUSPICIONS, &[], counts.suspicions);
        Box::pin(ready(()))
    }
}

/// Records a control node's membership and worker changes in `log` until the node stops.
async fn record_control(log: EventLog, mut members: Events, mut workers: broadcast::Receiver<WorkerChange>) {
    let _close_on_drop = CloseOnDrop(log.clone());
    let mut partitions = PartitionDetector::default();
    loop {
        tokio::select! {
            biased;
            member = members.next() => {
                let Some(event) = member else { return };
                let derived = partitions.handle(Instant::now(), &event);
                log.push(event.into());
                if let Some(event) = derived {
                    log.push(event);
                }
            }
            worker = workers.recv() => match worker {
                Ok(change) => log.push(change.into()),
                Err(RecvError::Lagged(count)) => log.push(ClusterEvent::Missed { count }),
                Err(RecvError::Closed) => return,
            },
        }
    }
}

/// Records a worker's status changes in `log` until the worker stops.
async fn record_worker(log: EventLog, worker: NodeId, mut view: watch::Receiver<WorkerView>) {
    let _closes = CloseOnDrop(log.clone());
    let mut last_status = None;
    loop {
        let status = view.borrow_and_update().status;
        if last_status.replace(status) != Some(status) {
            log.push(ClusterEvent::Worker { worker: worker.clone(), status, hosted: None });
        }
        if view.changed().await.is_err() {
            return;
        }
    }
}

/// Closes the log when the recording task ends, even if it is cancelled.
struct CloseOnDrop(EventLog);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}
