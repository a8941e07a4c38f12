//! Creates a control node's [`Records`], and runs the tasks that publish their status.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use phalanx_base::Spawn;
use phalanx_consensus::internal::{Consensus, Mirror as StateMirror};
use phalanx_membership::ClusterView;
use phalanx_metadata::Rule;
use tokio::sync::watch;
use tokio::time::sleep;

use super::gossip::GossipMirror;
use super::local::{Backend, LocalCopy, RecordObserver};
use super::table::{Kind, RecordTable};
use super::upgrade::{SUPPORT, SWITCHED, SwitchMirror, Upgrade};
use super::{Inner, RETRY_DELAY, Records, RecordsStatus};
use crate::runtime::store::StoreError;
use crate::runtime::stored;
use crate::setup::NodeContext;
use crate::shared::cluster::control_nodes;
use crate::shared::formation::Formation;
use crate::shared::metadata::MetadataHandle;
use crate::shared::sync_state::SyncState;
use crate::shared::tables::Tables;

/// The records of a node that is starting. Tables can still be added.
pub(crate) struct PendingRecords {
    local: Arc<LocalCopy>,
    /// The backend with which the node has started.
    backend: Backend,
    /// The tables to import.
    tables: Vec<RecordTable>,
    status: watch::Sender<RecordsStatus>,
    sync_state: watch::Sender<SyncState>,
    changes: watch::Sender<u64>,
}

impl PendingRecords {
    pub(crate) fn new(node: &NodeContext) -> Result<Self, StoreError> {
        let backend = match node.environment.store.read(stored::RECORDS)? {
            Some(_) => Backend::Raft,
            None => Backend::Undecided,
        };
        let (status, sync_state, changes) = Default::default();
        let local = Arc::new(LocalCopy::new(backend));
        Ok(Self { local, backend, tables: Vec::new(), status, sync_state, changes })
    }

    /// Returns the receiver of the changes to the cluster state.
    pub(crate) fn mirror(&self) -> Arc<dyn StateMirror> {
        self.local.clone()
    }

    pub(crate) fn handle(
        &self,
        node: &NodeContext,
        consensus: Consensus,
        metadata: MetadataHandle,
        view: watch::Receiver<Arc<ClusterView>>,
    ) -> Records {
        Records(Arc::new(Inner {
            local: self.local.clone(),
            consensus,
            metadata,
            view,
            spawn: node.spawn.clone(),
            status: self.status.subscribe(),
            sync_state: self.sync_state.subscribe(),
            changes: self.changes.subscribe(),
            must_import: Default::default(),
        }))
    }

    /// Adds a table, and declares it in the metadata unless the node is past the import.
    pub(crate) fn add(&mut self, table: RecordTable, metadata: &mut Tables) {
        if self.backend != Backend::Raft && table.kind != Kind::Claims {
            self.tables.push(table);
            self.mirror_gossip(table, metadata);
        }
    }

    pub(crate) fn observe(&self, table: RecordTable, observer: Arc<dyn RecordObserver>) {
        self.local.observe(table, observer);
    }

    fn mirror_gossip(&self, table: RecordTable, metadata: &mut Tables) {
        let mirror = GossipMirror { table, local: self.local.clone() };
        metadata.add((table.name, Rule::LastWriter), Some(Arc::new(mirror)));
    }

    /// Declares the metadata tables of the upgrade. Returns the function that starts the tasks, which must be called
    /// after the stored metadata has been restored.
    pub(crate) fn finish(
        self,
        node: &NodeContext,
        metadata: &mut Tables,
        records: Records,
        formation: watch::Receiver<Formation>,
    ) -> impl FnOnce() + use<> {
        let (switch, is_switched) = watch::channel(false);
        metadata.add((SWITCHED.name, Rule::LastWriter), Some(Arc::new(SwitchMirror(switch))));
        if self.backend == Backend::Undecided {
            self.mirror_gossip(SUPPORT, metadata);
        }
        let Self { local, backend, tables, status, sync_state, changes } = self;
        let (store, store_writer) = (node.environment.store.clone(), node.store_writer.clone());
        let upgrade =
            Upgrade { records: records.clone(), tables, formation, is_switched, store, store_writer };
        let spawn = node.spawn.clone();
        move || {
            records.0.must_import.store(local.backend() == Backend::Importing, Ordering::Relaxed);
            if backend == Backend::Raft {
                spawn.spawn(Box::pin(warn_of_missing_state(records.clone())));
            }
            spawn.spawn(Box::pin(async move { _ = upgrade.run().await }));
            let reporter = Reporter { records, status, sync_state };
            reporter.publish();
            spawn.spawn(Box::pin(async move {
                tokio::select! {
                    biased;
                    () = reporter.follow(changes) => {}
                    () = reporter.follow_quorum() => {}
                }
            }));
        }
    }
}

/// Warns if a node whose store says that it has had records starts without them.
async fn warn_of_missing_state(records: Records) {
    records.0.consensus.opened().await;
    if !records.0.local.summary.borrow().has_state
        && records.0.consensus.local_status().storage_error.is_none()
    {
        tracing::warn!(
            "this node's file of the cluster state is missing or empty; it copies the state from another control node \
             if there is one, and otherwise waits for `phalanx snapshot restore` or `phalanx state create`"
        );
    }
}

struct Reporter {
    records: Records,
    status: watch::Sender<RecordsStatus>,
    sync_state: watch::Sender<SyncState>,
}

impl Reporter {
    /// Catches up at the start and after each change of the leader, and reports whether that works.
    async fn follow_quorum(&self) {
        let inner = &self.records.0;
        let (mut state, mut summary) = (inner.consensus.status_changes(), inner.local.summary.subscribe());
        loop {
            let (mode, leader) = {
                let now = state.borrow();
                (now.mode, now.leader.clone())
            };
            let backend = inner.local.backend();
            let has_quorum = self.records.catch_up().await.is_ok();
            self.status.send_if_modified(|old| {
                let new = RecordsStatus {
                    has_quorum,
                    has_settled: true,
                    is_known: old.is_known || has_quorum,
                    ..*old
                };
                std::mem::replace(old, new) != new
            });
            self.publish();
            tokio::select! {
                biased;
                () = sleep(RETRY_DELAY), if !has_quorum => {}
                Ok(_) = state.wait_for(|now| (now.mode, &now.leader) != (mode, &leader)) => {}
                Ok(_) = summary.wait_for(|now| now.backend != backend) => {}
            }
        }
    }

    /// Publishes the status, and forwards the changes to the records, until the node stops.
    async fn follow(&self, changes: watch::Sender<u64>) {
        let inner = &self.records.0;
        let (mut summary, mut changed) = (inner.local.summary.subscribe(), inner.local.changes.subscribe());
        let (mut view, mut sync_state) = (inner.view.clone(), inner.metadata.sync_state());
        loop {
            let count = *changed.borrow_and_update();
            changes.send_if_modified(|old| std::mem::replace(old, count) != count);
            self.publish();
            tokio::select! {
                biased;
                result = sync_state.changed() => if result.is_err() {
                    return;
                },
                Ok(()) = changed.changed() => {}
                Ok(()) = summary.changed() => {}
                Ok(()) = view.changed() => {}
            }
        }
    }

    fn publish(&self) {
        let inner = &self.records.0;
        let summary = *inner.local.summary.borrow();
        let is_on_raft = matches!(summary.backend, Backend::Undecided | Backend::Raft);
        let has_copy = if is_on_raft { summary.has_state } else { inner.must_import.load(Ordering::Relaxed) };
        self.status.send_if_modified(|old| {
            let new = RecordsStatus { is_on_raft, is_known: old.is_known || has_copy, ..*old };
            std::mem::replace(old, new) != new
        });
        let mut sync_state = *inner.metadata.sync_state().borrow();
        // A new node that has found no other one has nothing to wait for.
        let RecordsStatus { has_settled, is_known, .. } = *self.status.borrow();
        sync_state.is_whole &= (has_settled && is_known)
            || (!summary.has_state && control_nodes(&inner.view.borrow()).1.len() <= 1);
        self.sync_state.send_if_modified(|old| std::mem::replace(old, sync_state) != sync_state);
    }
}
