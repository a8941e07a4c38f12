//! The cluster's node list, and a cache of it that all viewers of a dashboard share. The cache is refreshed on
//! demand, so it costs nothing while there are no viewers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx::{NodeId, NodeStatus};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::Context;
use crate::forms::{ApiError, word};
use crate::{ControlStatus, Member, MissingNode, Node, Nodes, Part, Status};

/// The cluster's nodes and the serving node's status at one time.
pub struct Snapshot {
    /// The serving node's status.
    pub status: Status,
    /// The hosted workers.
    pub nodes: Nodes,
    /// The missing workers.
    pub missing: Vec<MissingNode>,
}

phalanx_base::opaque_debug!(Snapshot);

impl Snapshot {
    fn fetch(cx: &Context) -> BoxFuture<'_, Result<Arc<Self>, ApiError>> {
        Box::pin(async move {
            let (nodes, status) = (cx.nodes().await?, cx.status().await?);
            let missing = cx.missing().await?;
            Ok(Arc::new(Self { status, nodes, missing }))
        })
    }

    /// Returns the serving node's status as a control node.
    #[must_use]
    pub fn control(&self) -> Option<&ControlStatus> {
        match &self.status.part {
            Part::Control(control) => Some(control),
            Part::Worker(_) => None,
        }
    }

    /// Returns the control nodes.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        self.control().map_or(&[], |control| &control.members)
    }

    /// Joins the workers, control nodes and missing workers by name.
    #[must_use]
    pub fn records<'a>(&'a self) -> BTreeMap<&'a NodeId, NodeRecords<'a>> {
        // The workers are sorted, so the map is built in linear time.
        let hosted =
            |node: &'a Node| (&node.node, NodeRecords { worker: Some(node), ..NodeRecords::default() });
        let mut all: BTreeMap<_, _> = self.nodes.nodes.iter().map(hosted).collect();
        for member in self.members() {
            all.entry(&member.node.node).or_default().member = Some(member);
        }
        for worker in &self.missing {
            // The worker may have returned since it was listed as missing.
            all.entry(&worker.node)
                .or_insert(NodeRecords { missing: Some(worker), ..NodeRecords::default() });
        }
        all
    }
}

/// The records of one node: as a hosted worker, as a control node, and as a missing worker.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeRecords<'a> {
    pub worker: Option<&'a Node>,
    pub member: Option<&'a Member>,
    pub missing: Option<&'a MissingNode>,
}

impl NodeRecords<'_> {
    /// Returns a worker's status, or else a control node's liveness, or else `not-connected` for a missing
    /// worker.
    #[must_use]
    pub fn state(&self) -> Option<String> {
        let hosted = self.worker.map(|worker| word(worker.status));
        let member = || self.member.map(|member| member.liveness.as_str().to_owned());
        hosted.or_else(member).or_else(|| self.missing.map(|_| word(NodeStatus::NotConnected)))
    }
}

#[derive(Default)]
pub(super) struct NodeCache {
    /// The latest snapshot, with the time and the number of changes at which it was requested.
    last: Mutex<Option<(Arc<Snapshot>, Instant, u64)>>,
    changes: watch::Sender<u64>,
}

impl NodeCache {
    /// Invalidates the cache after a change, and wakes the watchers.
    pub(super) fn invalidate(&self) {
        self.changes.send_modify(|changes| *changes += 1);
    }

    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns a snapshot that is at most `age_max` old. Concurrent callers share one refresh.
    pub(super) async fn get(&self, cx: &Context, age_max: Duration) -> Result<Arc<Snapshot>, ApiError> {
        if age_max.is_zero() {
            return Snapshot::fetch(cx).await;
        }
        let mut last = self.last.lock().await;
        let (now, changes) = (Instant::now(), *self.changes.borrow());
        match &*last {
            Some((snapshot, at, seen)) if *seen == changes && now - *at <= age_max => Ok(snapshot.clone()),
            _ => Ok(last.insert((Snapshot::fetch(cx).await?, now, changes)).0.clone()),
        }
    }
}
