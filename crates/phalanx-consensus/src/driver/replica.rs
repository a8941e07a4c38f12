//! A node's replica: opens its database, runs Raft on it, and moves it between groups.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_base::NodeId;
use tokio::time::Instant;

use super::shared::Shared;
use crate::backup::save_replica;
use crate::command::{Command, Proposal};
use crate::message::{Request, Response};
use crate::raft::{Member, ProgressWatch};
use crate::rules::announcement::StorageState;
use crate::rules::group::{Group, GroupId};
use crate::rules::handover::Handover;
use crate::rules::history::History;
use crate::storage::identity::{self, Founding, Identity};
use crate::storage::merge::{DISCARDED, Export, FORKED};
use crate::storage::{Result, Storage, StorageError, Writer, checkpoint};

/// The bounds of the backoff between attempts to use a failed disk. Each attempt checks the whole file.
const REOPEN_BACKOFF: std::ops::Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10);

/// Within those bounds, the backoff is this multiple of the time that the last check took.
const REOPEN_COST_FACTOR: u32 = 50;

pub(super) struct Replica {
    shared: Arc<Shared>,
    /// The handle whose clones the current member writes through.
    pub(super) storage: Storage,
    /// `None` if the node has never been in a group, or cannot read its file.
    pub(super) identity: Option<Identity>,
    pub(super) member: Option<(Arc<Member>, ProgressWatch)>,
    pub(super) failure: Option<Failure>,
    /// The wall-clock time at which the node found damage that it has yet to report.
    pub(super) damaged_at: Option<u64>,
    /// The duration of the last attempt to open the database.
    open_time: Duration,
}

/// A lasting storage error.
pub(super) struct Failure {
    pub(super) error: StorageError,
    pub(super) state: StorageState,
    pub(super) retry_at: Instant,
}

impl Replica {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            storage: shared.storage.clone(),
            shared,
            identity: None,
            member: None,
            failure: None,
            damaged_at: None,
            open_time: Duration::ZERO,
        }
    }

    /// Returns the description of the node's group.
    pub(super) fn group(&self) -> Option<Group> {
        let joined = &self.identity.as_ref()?.group;
        let current = self.storage.header().borrow().group.clone();
        Some(current.filter(|group| group.id == joined.id).unwrap_or_else(|| joined.clone()))
    }

    /// Opens the database and resumes the node's membership. If `discards`, starts without the old file.
    pub(super) async fn open(&mut self, discards: bool) {
        self.stop();
        let (me, must_probe) = (self.shared.client.me.clone(), self.failure.is_some());
        let began_at = Instant::now();
        let opened = self.storage.run(move |storage| {
            storage.reopen(discards)?;
            Ok((storage.read(identity::read)?, storage.read(checkpoint::has_loss)?))
        });
        let opened = opened.await;
        self.open_time = began_at.elapsed();
        match opened {
            Ok((identity, has_loss)) => {
                if has_loss && self.damaged_at.is_none() {
                    tracing::error!(
                        "this node's last writes to the cluster state are damaged on disk, and are lost unless \
                         another control node has them; check the disk, and run `phalanx doctor`"
                    );
                }
                if has_loss || discards {
                    self.damaged_at.get_or_insert_with(&self.shared.unix_ms);
                }
                self.identity = identity;
            }
            Err(error) => return self.fail(error, false),
        }
        // Without the probe, a node with a full disk would report itself healthy until its next write.
        if must_probe
            && self.storage.run(probe).await.inspect_err(|error| self.fail(error.clone(), true)).is_err()
        {
            return;
        }
        match self.identity.as_ref().filter(|identity| identity.node != me) {
            Some(copied) => {
                tracing::warn!(
                    from = %copied.node,
                    "the cluster state on disk was written under another node name; rejoining with that state"
                );
                self.detach().await;
            }
            None => self.resume().await,
        }
    }

    /// Stops Raft, and records the error if the database or Raft has failed.
    pub(super) async fn check(&mut self) {
        let stopped = self.member.as_ref().and_then(|(member, _)| member.error());
        let error = self.storage.failure().borrow().clone().or(stopped.map(StorageError::Failed));
        if let (Some(error), None) = (error, &self.failure) {
            self.stop();
            // Reopen the database at once, so that the replica stays readable.
            let is_readable = self.storage.run(|storage| storage.reopen(false)).await.is_ok();
            self.fail(error, is_readable);
        }
    }

    fn fail(&mut self, error: StorageError, is_readable: bool) {
        let state = match &error {
            StorageError::Damaged(_) if !is_readable => StorageState::Damaged,
            _ if is_readable || self.identity.is_some() => StorageState::Failing,
            _ => StorageState::Unreadable,
        };
        if self.failure.is_none() {
            tracing::error!(%error, "cannot use this node's replica of the cluster state; retrying");
        }
        let backoff = (self.open_time * REOPEN_COST_FACTOR).clamp(REOPEN_BACKOFF.start, REOPEN_BACKOFF.end);
        self.failure = Some(Failure { error, state, retry_at: Instant::now() + backoff });
    }

    pub(super) async fn detach(&mut self) {
        let me = self.shared.client.me.clone();
        self.change(move |writer| writer.detach(me)).await;
    }

    pub(super) async fn secede(&mut self, branch: Group) {
        let me = self.shared.client.me.clone();
        self.change(move |writer| writer.secede(me, branch)).await;
    }

    /// Restarts Raft, which reads its timeouts only once.
    pub(super) async fn restart(&mut self) {
        self.change(|_| Ok(())).await;
    }

    /// Starts a group as its only voter.
    pub(super) async fn found(&mut self, founding: Founding) {
        self.change(move |writer| {
            writer.detach(founding.node.clone())?;
            writer.found(founding)
        })
        .await;
    }

    pub(super) async fn join(&mut self, group: Group) {
        let me = self.shared.client.me.clone();
        let raft_id = match phalanx_base::planted!("reuse-raft-id") {
            true => me.as_str().bytes().fold(0, |id: u64, byte| id.wrapping_mul(31) + u64::from(byte)),
            false => self.shared.entropy.bits64(),
        };
        self.change(move |writer| writer.join(me, group, raft_id)).await;
    }

    /// Stops Raft, changes the node's identity, and resumes with the new one.
    async fn change(&mut self, change: impl FnOnce(&mut Writer) -> Result<()> + Send + 'static) {
        self.stop();
        let changed = self.storage.run(|storage| {
            storage.write(change)?;
            storage.read(identity::read)
        });
        match changed.await {
            Ok(identity) => {
                self.identity = identity;
                self.resume().await;
            }
            Err(error) => self.fail(error, true),
        }
    }

    /// Starts Raft if the node is a member.
    async fn resume(&mut self) {
        if let Some(Identity { group, raft_id: Some(id), .. }) = &self.identity {
            let Shared { client, entropy, time_scale, .. } = self.shared.as_ref();
            let (storage, client) = (self.storage.clone(), client.clone());
            match Member::start(
                (group.id, *id),
                storage,
                client,
                entropy.clone(),
                time_scale.load(Ordering::Relaxed),
            )
            .await
            {
                Ok(member) => {
                    let watch = member.watch();
                    self.member = Some((Arc::new(member), watch));
                }
                Err(error) => return self.fail(error, true),
            }
        }
        if self.failure.take().is_some() {
            tracing::info!("this node's replica of the cluster state works again");
        }
    }

    /// Stops Raft, and discards its unfinished writes.
    fn stop(&mut self) {
        if let Some((member, _)) = self.member.take() {
            member.stop();
        }
        self.storage.fence();
        *self.shared.contact() = None;
    }

    /// Syncs the applied entries, so that the next start finds the replica as it is now.
    pub(super) async fn close(&mut self) {
        self.stop();
        if self.identity.is_some() {
            // After an error, the next start applies the entries again.
            let _ = self.storage.run(|storage| storage.write(Writer::close_wal)).await;
        }
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.stop();
        self.storage.close();
    }
}

/// Tests whether the disk takes writes, and leaves the database readable if it does not. Blocks.
fn probe(storage: &Storage) -> Result<()> {
    let probed =
        [true, false].into_iter().try_for_each(|is_written| storage.write(|writer| writer.probe(is_written)));
    probed.inspect_err(|_| drop(storage.reopen(false)))
}

/// Finds what a detached replica must send to `winner`, whose leader has `history`. If the replica has writes that
/// will be discarded, saves it first.
pub(super) async fn export(shared: Arc<Shared>, winner: Group, history: History) -> Result<Option<Export>> {
    let (me, cluster) = (shared.client.me.clone(), shared.cluster.clone());
    let exported = shared.storage.run(move |storage| {
        let Some(mut export) = storage.read(|reader| Export::new(reader, &winner, &history))? else {
            return Ok(None);
        };
        match export.handover {
            Handover::Discard => {
                let location = save_replica(storage, &cluster, export.timestamp)?;
                tracing::warn!(snapshot = location, "discarding writes that the chosen cluster state lacks");
                export.add_notice(&format!("{DISCARDED}{me}"), location);
            }
            Handover::Import { is_fork: true, .. } => {
                export.add_notice(&format!("{FORKED}{me}"), String::new())
            }
            Handover::Import { .. } | Handover::Nothing => {}
        }
        Ok(Some(export))
    });
    exported.await
}

/// Sends the objects of a detached replica to the leader of `group`. Returns `None` unless that group now has them all.
pub(super) async fn import(
    shared: &Shared,
    mut export: Export,
    group: GroupId,
    leader: NodeId,
) -> Option<()> {
    let client = shared.entropy.bits64();
    for sequence in 1.. {
        let source = shared.client.me.to_string();
        let (chunk, rest) =
            shared.storage.run(move |_| Ok((export.next_chunk(source)?, export))).await.ok()?;
        let is_last = matches!(&chunk, Command::Import(import) if import.merge.is_some());
        let proposal = Proposal { client, sequence, commands: vec![chunk] };
        match shared.request(&leader, Request::Propose { group, proposal }).await.ok()? {
            Response::Committed { outcomes, .. } if outcomes.is_empty() => return None,
            Response::Committed { .. } if is_last => break,
            Response::Committed { .. } => export = rest,
            _ => return None,
        }
    }
    Some(())
}
