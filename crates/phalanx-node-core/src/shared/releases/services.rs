//! Orders work for the services against the control nodes that were built without them.
//!
//! The ring would give such a node batches or jobs that it cannot run, so the cluster refuses whichever comes second. A node
//! is recorded as *joining* before it is admitted, and each write of work is conditional on that record. So either the write
//! fails, or the admission finds the work.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;
use phalanx_consensus::{StateError, StateMode, Transaction};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{FeatureError, Releases};
use crate::shared::records::{RecordError, RecordTable, Write};

/// The table whose one record has the name of the node that was admitted last. It is empty after [`JOIN_TIME`].
const JOINING: RecordTable = RecordTable::claims("joining-without-services");
const LATEST: &str = "latest";

/// The time in which an admitted node reaches the roster, unless it has failed.
const JOIN_TIME: Duration = Duration::from_secs(10);

/// The permission to store work for the services, which holds until a node without them asks to join.
#[derive(Debug, Clone, Copy)]
pub struct WorkAdmission {
    revision: Option<u64>,
}

impl WorkAdmission {
    /// Makes `write` conditional on the permission.
    pub fn guard(self, write: Write) -> Write {
        write.if_revision(JOINING, LATEST, self.revision)
    }

    /// Like [`guard`](Self::guard), for work that is not stored as records.
    pub fn guard_transaction(self, transaction: Transaction) -> Transaction {
        JOINING.require(transaction, LATEST, self.revision)
    }
}

impl Releases {
    /// Returns a watch on the members that were built without the services.
    #[must_use]
    pub fn without_services(&self) -> watch::Receiver<SortedSet<NodeId>> {
        self.0.without_services.subscribe()
    }

    /// Returns whether the local replica holds work for the services.
    pub(crate) async fn has_service_work(&self) -> Result<bool, StateError> {
        let prefixes = self.0.service_work;
        let found = self.0.consensus.local_view(move |view| {
            for prefix in prefixes {
                if view.seek(prefix, prefix)?.is_some() {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        Ok(found.await? == Some(true))
    }

    /// Returns whether `key` of the cluster state holds work for the services.
    #[must_use]
    pub fn is_service_work(&self, key: &str) -> bool {
        self.0.service_work.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Checks that every member has the services, whether it is up or not, and that no node without them is joining.
    ///
    /// # Errors
    /// Returns [`FeatureError::NoServices`] with the first node that does not have them.
    pub fn check_services(&self) -> Result<(), FeatureError> {
        let members = self.members();
        if let Some(member) = members.iter().find(|member| !member.has_services) {
            return Err(FeatureError::NoServices { node: member.node.clone() });
        }

        // A member whose release is known has finished joining, and may since have been restarted with the services.
        let has_joined = |node: &NodeId| members.iter().any(|it| it.node == *node && it.release.is_some());
        match self.joining() {
            Some((node, _)) if !has_joined(&node) => Err(FeatureError::NoServices { node }),
            _ => Ok(()),
        }
    }

    /// Returns the node that was admitted recently, and the revision of its record.
    fn joining(&self) -> Option<(NodeId, u64)> {
        let record = self.0.records.get(JOINING, LATEST)?;
        let node = NodeId::new(str::from_utf8(&record.value).ok()?).ok()?;
        Some((node, record.revision))
    }

    /// Checks that the cluster may take more work for the services. Catch up before, and guard the write with the result.
    ///
    /// # Errors
    /// See [`check_services`](Self::check_services). A cluster that already has such work always takes more.
    pub async fn admit_service_work(&self) -> Result<WorkAdmission, FeatureError> {
        let revision = self.0.records.get(JOINING, LATEST).map(|record| record.revision);
        match self.check_services() {
            Err(error) if Box::pin(self.has_service_work()).await != Ok(true) => Err(error),
            _ => Ok(WorkAdmission { revision }),
        }
    }

    /// Returns whether `peer`, which has no services, may link to this node.
    pub(crate) async fn admit_without_services(&self, peer: &NodeId) -> Result<bool, RecordError> {
        // This replica may be behind, and may need the peer to catch up. A member leaves by itself if it finds work.
        let status = self.0.state.borrow().clone();
        if status.members.iter().any(|member| member.node == *peer) {
            return Ok(true);
        }

        if self.has_service_work().await? {
            // The work may have been removed while this node was down.
            self.0.records.refresh().await;
            if self.has_service_work().await? {
                return Ok(false);
            }
        }

        // A write would create the state of a cluster that has no use for it. Without a leader, no work is stored either.
        if status.mode == StateMode::Unformed || status.leader.is_none() {
            return Ok(true);
        }
        self.0.records.commit(Write::new().put(JOINING, LATEST, peer.to_string())).await?;
        self.0.records.catch_up().await?;
        Ok(!self.has_service_work().await?)
    }

    /// Updates the watch on the members without services, until the node stops.
    pub(crate) async fn follow_services(self) {
        let mut inputs = self.inputs();
        loop {
            let lacking = self.members().into_iter().filter(|member| !member.has_services);
            let lacking: SortedSet<NodeId> = lacking.map(|member| member.node).collect();
            self.0
                .without_services
                .send_if_modified(|known| std::mem::replace(known, lacking.clone()) != lacking);

            if !inputs.changed().await {
                return;
            }
        }
    }

    /// Empties the record of the joining node when its time is up, until this node stops.
    pub(crate) async fn expire_joining(self) {
        let mut changes = self.0.records.changes();
        loop {
            if let Some((_, revision)) = self.joining() {
                sleep(JOIN_TIME).await;
                let write =
                    Write::new().if_revision(JOINING, LATEST, Some(revision)).put(JOINING, LATEST, "");
                // Another node may have been first. After any other error, the loop tries again.
                let _ = self.0.records.commit(write).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }
}
