//! The state machine of openraft. The replica is on disk, so it is its own snapshot.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::{Stream, TryStreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};

use super::types::{self, Types};
use crate::network::CHUNK_BYTES;
use crate::storage::snapshot::Snapshot;
use crate::storage::{Storage, StorageError};

#[derive(Clone)]
pub(super) struct StateMachine {
    storage: Storage,
    /// Whether openraft has asked for a snapshot, and so expects to find one.
    has_snapshot: Arc<AtomicBool>,
}

/// The location of a snapshot's rows.
pub(super) enum SnapshotData {
    Taken(Box<Snapshot>),
    /// In this node's table of incoming rows.
    Received,
}

impl StateMachine {
    pub(super) fn new(storage: Storage) -> Self {
        Self { storage, has_snapshot: Arc::default() }
    }

    async fn apply_chunk(&self, chunk: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let (entries, responders): (Vec<_>, Vec<_>) =
            chunk.into_iter().map(|(entry, responder)| (types::log_entry(entry), responder)).unzip();
        let apply = move |storage: &Storage| {
            let outcomes = storage.write(|writer| writer.apply(&entries))?;
            for (responder, outcomes) in responders.into_iter().zip(outcomes) {
                responder
                    .into_iter()
                    .zip([outcomes])
                    .for_each(|(responder, outcomes)| responder.send(outcomes));
            }
            Ok(())
        };
        self.storage.run_write(apply).await.map_err(io::Error::other)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = types::meta(&self.storage.header().borrow());
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = entries.try_next().await? {
            if let openraft::EntryPayload::Normal(proposal) = &entry.0.payload {
                bytes += proposal.0.len();
            }
            chunk.push(entry);
            if bytes >= CHUNK_BYTES {
                self.apply_chunk(std::mem::take(&mut chunk)).await?;
                bytes = 0;
            }
        }
        if chunk.is_empty() { Ok(()) } else { self.apply_chunk(chunk).await }
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, data: SnapshotData) -> io::Result<()> {
        let install = move |storage: &Storage| {
            storage.write(|writer| {
                if let SnapshotData::Taken(mut snapshot) = data {
                    let (mut is_first, mut is_last) = (true, false);
                    while !is_last {
                        let rows;
                        (rows, is_last) = snapshot.next_chunk()?;
                        writer.receive(std::mem::take(&mut is_first), &rows)?;
                    }
                }
                writer.install()
            })
        };
        self.storage.run_write(install).await.map_err(io::Error::other)?;
        self.has_snapshot.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        match self.has_snapshot.load(Ordering::Relaxed) {
            true => self.build_snapshot().await.map(Some),
            false => Ok(None),
        }
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        let take = |storage: &Storage| {
            let taken = storage.read(|reader| Snapshot::take(reader).map(Some));
            taken.and_then(|taken| taken.ok_or(StorageError::Closed)).inspect_err(|error| storage.fail(error))
        };
        let snapshot = self.storage.run(take).await.map_err(io::Error::other)?;
        self.has_snapshot.store(true, Ordering::Relaxed);
        Ok(openraft::Snapshot {
            meta: types::meta(&snapshot.header),
            snapshot: SnapshotData::Taken(snapshot.into()),
        })
    }
}
