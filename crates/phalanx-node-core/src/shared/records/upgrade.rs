//! Moves a control node's records from the gossiped metadata to the cluster state, once and for good.
//!
//! A node that finds records in the metadata only reads them, and gossips that its current process supports the cluster
//! state. When every control node of the roster has done so, or another node has already switched, it imports its
//! tables, and switches too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Boot;
use phalanx_consensus::StateError;
use phalanx_consensus::internal::Consensus;
use phalanx_metadata::Entry;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::gossip::metadata_key;
use super::local::Backend;
use super::table::RecordTable;
use super::{RETRY_DELAY, Records};
use crate::runtime::store::{Store, StoreError};
use crate::runtime::store_writer::StoreWriter;
use crate::runtime::stored;
use crate::shared::cluster::control_nodes;
use crate::shared::formation::Formation;
use crate::shared::tables::Mirror;

/// The gossiped table of the control nodes that support the cluster state, each with its generation.
pub(super) const SUPPORT: RecordTable = RecordTable::new("upgraded-nodes");

/// The gossiped table that has a record once the records are in the cluster state.
pub(super) const SWITCHED: RecordTable = RecordTable::new("upgraded-cluster");

/// The number of the format in which the records are kept.
const FORMAT: &[u8] = &[2];

/// The delay before a store whose disk has failed is marked as upgraded again.
const RAISE_RETRY: Duration = Duration::from_secs(5);

/// Follows the table [`SWITCHED`].
pub(super) struct SwitchMirror(pub(super) watch::Sender<bool>);

impl Mirror for SwitchMirror {
    fn changed(&self, _: &str, entry: Option<Entry<'_>>) {
        self.0.send_if_modified(|is_switched| entry.is_some() && !std::mem::replace(is_switched, true));
    }

    fn replaced(&self, entries: &mut dyn Iterator<Item = Entry<'_>>) {
        self.changed("", entries.next());
    }
}

/// The task that takes a node to the Raft backend.
pub(super) struct Upgrade {
    pub(super) records: Records,
    pub(super) tables: Vec<RecordTable>,
    pub(super) formation: watch::Receiver<Formation>,
    pub(super) is_switched: watch::Receiver<bool>,
    pub(super) store: Arc<dyn Store>,
    pub(super) store_writer: StoreWriter,
}

impl Upgrade {
    /// Returns `None` if the node stops first.
    pub(super) async fn run(mut self) -> Option<()> {
        let inner = self.records.0.clone();
        let has_own_records = self.wait_until_due().await?;
        if !has_own_records {
            inner.local.switch_to_raft();
        }
        let mut raised = self.raise_store_format(has_own_records).await;
        if let Err(error) = &raised {
            tracing::warn!(%error, "cannot mark the store as upgraded, so an older version would accept it; retrying");
        }
        if has_own_records {
            self.import().await;
        }
        if !*self.is_switched.borrow() {
            inner.metadata.set(metadata_key(SWITCHED, "format"), FORMAT.into()).await.ok()?;
        }
        while raised.is_err() {
            sleep(RAISE_RETRY).await;
            raised = self.raise_store_format(has_own_records).await;
        }
        if !self.store.read(stored::RECORDS).is_ok_and(|format| format.is_some()) {
            self.store_writer.put(stored::RECORDS, FORMAT);
        }
        Some(())
    }

    /// Waits until the node must switch, and returns whether it has records to import.
    async fn wait_until_due(&mut self) -> Option<bool> {
        let inner = self.records.0.clone();
        let (mut summary, mut changes) = (inner.local.summary.subscribe(), self.records.changes());
        let (mut view, mut sync_state) = (inner.view.clone(), inner.metadata.sync_state());
        loop {
            let current = *summary.borrow_and_update();
            if current.has_raft_records || *self.is_switched.borrow_and_update() {
                // Any other gossiped records are leftovers that came from nodes that have imported them.
                return Some(inner.must_import.load(Ordering::Relaxed));
            }
            if current.backend == Backend::Importing {
                let cluster = view.borrow_and_update().clone();
                let (me, (known, _)) = (&cluster.local, control_nodes(&cluster));
                if !self.supports(me) {
                    let generation = Bytes::from(me.generation.as_u64().to_le_bytes().to_vec());
                    // After an error, the next change repeats the write.
                    let _ = inner.metadata.set(metadata_key(SUPPORT, me.node.as_str()), generation).await;
                }
                let is_settled = self.formation.borrow_and_update().is_formed()
                    && sync_state.borrow_and_update().has_synced;
                if is_settled && known.iter().all(|boot| self.supports(boot)) {
                    return Some(true);
                }
            }
            tokio::select! {
                biased;
                changed = view.changed() => changed.ok()?,
                Ok(()) = summary.changed() => {}
                Ok(()) = changes.changed() => {}
                Ok(()) = self.is_switched.changed() => {}
                Ok(()) = self.formation.changed() => {}
                Ok(()) = sync_state.changed() => {}
            }
        }
    }

    /// Returns whether a node's latest known process supports the cluster state. It may have been downgraded.
    fn supports(&self, boot: &Boot) -> bool {
        let record = self.records.get(SUPPORT, boot.node.as_str());
        let generation =
            record.and_then(|record| record.value.as_ref().try_into().ok()).map(u64::from_le_bytes);
        generation >= Some(boot.generation.as_u64())
    }

    async fn import(&self) {
        let inner = &self.records.0;
        tracing::info!(
            "all control nodes are upgraded; moving jobs, labels and certificates to the cluster state"
        );
        inner.metadata.wait_caught_up().await;
        let rows = self.records.export(&self.tables).await;
        while let Err(error) = import(&inner.consensus, rows.clone()).await {
            tracing::warn!(%error, "cannot move the records to the cluster state; retrying");
            sleep(RETRY_DELAY).await;
        }
        inner.local.switch_to_raft();
        tracing::info!(records = rows.len(), "moved this node's records to the cluster state");
    }

    /// Makes older programs refuse the node's store, whose records are about to become outdated.
    async fn raise_store_format(&self, keeps_backup: bool) -> Result<(), StoreError> {
        let (store, (reply, raised)) = (self.store.clone(), oneshot::channel());
        self.records
            .0
            .spawn
            .spawn_brief(Box::new(move || drop(reply.send(store.raise_format(keeps_backup)))));
        raised.await.unwrap_or_else(|stopped| Err(StoreError(stopped.into())))
    }
}

/// Merges a node's keys, timestamps and values into the cluster state.
async fn import(
    consensus: &Consensus,
    mut rows: Vec<(String, u64, Option<Bytes>)>,
) -> Result<(), StateError> {
    let marker = SWITCHED.key("format");
    consensus.catch_up().await?;
    if let Some(switched) = consensus.local_entry(marker.clone()).await? {
        // What a node wrote on its own after the first import must not replace what was committed since. An import
        // raises the revision to the wall clock in microseconds.
        rows.iter_mut().for_each(|(_, unix_ms, _)| *unix_ms = (*unix_ms).min(switched.revision / 1_000));
    }
    // This record shows the other nodes that the switch has happened, even if there is nothing else.
    rows.push((marker, 1, Some(FORMAT.into())));
    consensus.import(rows).await
}
