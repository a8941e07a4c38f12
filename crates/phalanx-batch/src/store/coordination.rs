//! Chooses the control node that coordinates the audit of stored files, and reports possible problems to it.
//!
//! The *coordinator* is the live control node whose name sorts first, among those that are new enough and have a working
//! replica of the cluster state. It is harmless if two nodes act as coordinator at once: they only repeat each other's
//! work.
//!
//! A *concern* is a possible problem with the chunks of one batch or other holder, such as too few copies. A node reports
//! its concerns so that the holder is examined before its next scrub.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::NodeId;
use phalanx_jobs::{CallOptions, ControlService};
use phalanx_node::internal::builtin_class;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::disk::Concerns;
use super::maintenance::RETRY_INTERVAL;
use super::replicas::{REQUEST_TIMEOUT, Replicas, alive};
use super::server::NoReply;
use super::transfer::encode;
use crate::model::storage::FileFindings;

/// How long a node waits after reporting possible storage problems before it sends its next report.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a `Report` or `Probe` call.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout of a `CurrentFindings` call, for which a list of batches waits.
const CURRENT_TIMEOUT: Duration = Duration::from_secs(1);

builtin_class! {
    /// The class through which control nodes reach the audit.
    pub(super) AuditClass = "phalanx.batch-audit"
}

#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    /// Reports the holders whose chunks may have a problem, so that the receiver can examine them. The response is empty.
    Report(Concerns),
    /// Asks whether the receiver is able to act as the coordinator. The response is a `bool`.
    Probe,
    /// Requests the audit's findings. The response is an `Option<Findings>`, which is `None` unless the receiver is the
    /// coordinator.
    Findings,
    /// Requests the receiver's `Findings` as they are now. They are complete only if the receiver is the coordinator, and
    /// has no count of copies left to do. Version 0.1.15 refuses this.
    CurrentFindings,
}

pub(super) type Findings = FileFindings<phalanx_jobs::items::BatchId>;

/// A handle for calling the live control nodes, including this one. Cheap to clone.
#[derive(Clone)]
pub(super) struct Peers {
    pub(super) replicas: Arc<Replicas>,
    pub(super) service: ControlService,
}

impl Peers {
    fn nodes(&self) -> Vec<NodeId> {
        alive(&self.replicas.network.members())
    }

    fn call(
        &self,
        node: NodeId,
        call: &Call,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, NoReply>> {
        let options = CallOptions { deadline, patience: Duration::from_secs(1), idempotent: true };
        let node = self.service.worker(node).with(options);
        let request = encode(call);
        Box::pin(async move { node.request::<AuditClass>(request).await.map_err(NoReply::from) })
    }

    /// Returns whether every live node whose name sorts before this node's is unable to act as the coordinator. A node
    /// that does not respond is assumed to be able to.
    pub(super) async fn is_coordinator(&self) -> bool {
        for node in self.nodes().into_iter().filter(|node| *node < self.replicas.me) {
            match self.call(node, &Call::Probe, REPORT_TIMEOUT).await {
                Ok(reply) if reply == encode(&false) => {}
                Err(NoReply::Unsupported) => {}
                _ => return false,
            }
        }
        true
    }

    /// Returns the coordinator's findings, or `None` if no coordinator responds.
    pub(super) async fn findings(&self) -> Option<Findings> {
        let calls = self.nodes().into_iter().map(|node| self.call(node, &Call::Findings, REQUEST_TIMEOUT));
        let mut calls = FuturesUnordered::from_iter(calls);
        while let Some(reply) = calls.next().await {
            if let Ok(Ok(Some(findings))) = reply.map(|bytes| postcard::from_bytes(&bytes)) {
                return Some(findings);
            }
        }
        None
    }

    /// Returns the first complete findings of any node, or else adds those of all responding nodes to `findings`.
    pub(super) async fn current_findings(&self, mut findings: Findings) -> Findings {
        let calls =
            self.nodes().into_iter().map(|node| self.call(node, &Call::CurrentFindings, CURRENT_TIMEOUT));
        let mut calls = FuturesUnordered::from_iter(calls);
        while let Some(reply) = calls.next().await {
            let Ok(Ok(other)) = reply.map(|bytes| postcard::from_bytes::<Findings>(&bytes)) else { continue };
            if other.is_complete {
                return other;
            }
            findings.unavailable.extend(other.unavailable);
            findings.short.extend(other.short);
        }
        findings
    }

    /// Reports the possible storage problems that this node notices. Each report goes to all live control nodes, because
    /// the nodes may disagree on which of them is the coordinator.
    pub(super) async fn forward_concerns(self) {
        let unsent = &self.replicas.local.signals.unsent;
        let mut changes = unsent.subscribe();
        let mut failed = Concerns::new();
        let mut retry_at = Instant::now();

        loop {
            tokio::select! {
                biased;
                () = sleep_until(retry_at), if !failed.is_empty() => unsent.send_modify(|it| it.append(&mut failed)),
                () = async { drop(changes.wait_for(|concerns| !concerns.is_empty()).await) } => {}
            }
            if failed.is_empty() {
                retry_at = Instant::now() + RETRY_INTERVAL;
            }

            let concerns = unsent.send_replace(Concerns::new());
            let report = Call::Report(concerns.clone());
            let calls =
                Vec::from_iter(self.nodes().into_iter().map(|node| self.call(node, &report, REPORT_TIMEOUT)));
            if join_all(calls).await.iter().any(|reply| matches!(reply, Err(NoReply::Failed(_)))) {
                failed.extend(concerns);
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}
