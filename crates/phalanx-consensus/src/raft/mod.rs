//! Runs openraft. No type of openraft is used outside this module.

mod commit_notices;
mod log_store;
mod runtime;
mod state_machine;
#[cfg(test)]
mod tests;
mod transport;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::{Instant, WatchReceiver};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{ChangeMembers, Config, ReadPolicy, SnapshotPolicy};
use phalanx_base::Entropy;
use phalanx_base::sorted::SortedMap;
use tokio::sync::Mutex;

use crate::command::{Ballot, Members, Outcome};
use crate::message::{Response, Rpc};
use crate::network::Client;
use crate::rules::group::{GroupId, Position, RaftId};
use crate::rules::history::{Admission, Outline};
use crate::rules::tally::Tallies;
use crate::storage::map::Digest;
use crate::storage::{Storage, StorageError};
use log_store::LogStore;
use runtime::Scope;
use state_machine::{SnapshotData, StateMachine};
use transport::Transport;
use types::{Encoded, Types};

type Raft = openraft::Raft<Types, StateMachine>;

/// The leader's heartbeat interval in milliseconds.
pub(crate) const HEARTBEAT_MS: u64 = 300;

/// A voter starts an election after the leader's lease, which lasts as long as the upper bound, and a random time
/// in this range. A dead leader is therefore replaced after about two seconds.
const ELECTION_MS: std::ops::Range<u64> = 600..1_100;

/// The number of applied entries that the log keeps for members that lag. Others receive a snapshot.
const KEPT_ENTRIES: u64 = 2_000;

/// A running member of a Raft group. Dropping it stops the member.
pub(crate) struct Member {
    pub(crate) group: GroupId,
    pub(crate) id: RaftId,
    raft: Raft,
    scope: Scope,
    storage: Storage,
    log: LogStore,
    is_muted: Arc<AtomicBool>,
    is_reverted: Arc<AtomicBool>,
    tallies: std::sync::Mutex<Tallies>,
    /// The bytes that this member has appended to its log.
    appended: Arc<AtomicU64>,
    incoming: Mutex<Incoming>,
}

/// A member's Raft state at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    /// How long ago the leader sent the last message that a majority has acknowledged.
    pub(crate) quorum_age: Option<Duration>,
    pub(crate) last: Option<Position>,
    /// The newest membership in the log.
    pub(crate) members: Members,
    pub(crate) are_members_committed: bool,
    /// On the leader, the last index that each member is known to have.
    pub(crate) matched: SortedMap<RaftId, u64>,
}

/// The reason why the leader did not confirm a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotCommitted {
    NotAppended,
    Unknown,
}

/// The snapshot that a member is receiving.
#[derive(Default)]
struct Incoming {
    /// The ID of the transfer, and the number of its next chunk.
    next: (u64, u64),
    digest: Digest,
}

impl Member {
    /// Starts Raft on the log in `storage`.
    pub(crate) async fn start(
        (group, id): (GroupId, RaftId),
        storage: Storage,
        client: Client,
        entropy: Arc<dyn Entropy>,
        time_scale: u32,
    ) -> Result<Self, StorageError> {
        let scope = Scope::new(client.spawn.clone(), entropy.clone());
        let log = LogStore::open(storage.clone()).await?;
        let (appended, has_entries) = (log.appended(), !log.is_blank());
        let [is_muted, is_reverted]: [Arc<AtomicBool>; 2] = Default::default();
        let transport = Transport {
            group,
            client,
            storage: storage.clone(),
            log: log.clone(),
            entropy,
            is_muted: is_muted.clone(),
            is_reverted: is_reverted.clone(),
            channels: Arc::default(),
        };
        let start = async {
            let raft = Raft::new(
                id,
                config(time_scale.into()),
                transport,
                log.clone(),
                StateMachine::new(storage.clone()),
            )
            .await
            .ok()?;
            // The first metrics are placeholders, in which a voter looks like a node without a log.
            let mut metrics = raft.metrics();
            metrics.wait_until(|metrics| metrics.last_log_index.is_some() || !has_entries).await.ok()?;
            if raft.voter_ids().eq([id]) {
                raft.trigger().elect(false).await.ok()?;
            }
            Some(raft)
        };
        let failed = || StorageError::Failed("Raft cannot start on the stored log".to_owned());
        let raft = scope.run(Box::pin(start)).await.flatten().ok_or_else(failed)?;
        let (tallies, incoming) = Default::default();
        Ok(Self { group, id, raft, scope, storage, log, is_muted, is_reverted, tallies, appended, incoming })
    }

    /// Stops Raft. Calls in flight fail.
    pub(crate) fn stop(&self) {
        self.scope.stop();
    }

    /// Stops or resumes sending messages. This does not involve Raft, which may be waiting for the disk.
    pub(crate) fn mute(&self, is_muted: bool) {
        self.is_muted.store(is_muted, Ordering::Relaxed);
    }

    /// Returns whether another member has shown that this one has forgotten messages that it sent as the leader.
    pub(crate) fn is_reverted(&self) -> bool {
        self.is_reverted.load(Ordering::Relaxed)
    }

    pub(crate) fn tallies(&self) -> MutexGuard<'_, Tallies> {
        self.tallies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides whether Raft may see a message from a member with this log.
    pub(crate) fn admit(&self, sender: &Outline) -> Admission {
        let (own, applied) = self.log.outline();
        own.admit(applied, sender)
    }

    pub(crate) fn progress(&self) -> Progress {
        let last = self.raft.data_metrics().borrow_watched().last_log.map(types::position);
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten();
        Progress {
            is_leader: metrics.state.is_leader(),
            term: metrics.current_term,
            quorum_age: metrics.last_quorum_acked.map(|at| at.into_inner().elapsed()),
            last,
            members: types::members(metrics.membership_config.membership()),
            are_members_committed: metrics.membership_config == metrics.committed_membership_config,
            matched: matched.filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index))).collect(),
        }
    }

    /// Returns the error that has stopped Raft.
    pub(crate) fn error(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    pub(crate) fn watch(&self) -> ProgressWatch {
        ProgressWatch { role: self.raft.server_metrics(), all: self.raft.metrics() }
    }

    /// Commits an encoded proposal, and returns its log index and outcomes.
    pub(crate) async fn commit(&self, proposal: Bytes) -> Result<(u64, Vec<Outcome>), NotCommitted> {
        match self.scope.run(self.raft.client_write(Encoded(proposal))).await {
            Some(Ok(written)) => Ok((written.log_id.index, written.data)),
            Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(NotCommitted::NotAppended)
            }
            _ => Err(NotCommitted::Unknown),
        }
    }

    /// On the leader, waits until one of the `learners` has synced the entry at `index`.
    pub(crate) async fn wait_replicated(&self, learners: &[RaftId], index: u64) {
        let mut metrics = self.raft.metrics();
        loop {
            let has_entry = |id| {
                let metrics = metrics.borrow_watched();
                let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(id)?);
                matched.is_some_and(|matched| matched.index >= index)
            };
            if learners.iter().any(has_entry) {
                return;
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Confirms with a majority that this member still leads, and returns an index that includes every committed
    /// entry.
    pub(crate) async fn read_index(&self) -> Option<u64> {
        if phalanx_base::planted!("read-without-quorum") {
            return self.storage.header().borrow().applied.map(|applied| applied.index);
        }
        let confirmed = self.scope.run(self.raft.get_read_linearizer(ReadPolicy::ReadIndex)).await?;
        Some(confirmed.ok()?.read_log_id().index())
    }

    pub(crate) async fn add_learners(&self, names: BTreeMap<RaftId, String>) -> bool {
        self.change(ChangeMembers::AddNodes(names)).await
    }

    pub(crate) async fn remove_learners(&self, ids: BTreeSet<RaftId>) -> bool {
        self.change(ChangeMembers::RemoveNodes(ids)).await
    }

    /// Replaces the voters by joint consensus. Former voters stay as learners.
    pub(crate) async fn set_voters(&self, ids: BTreeSet<RaftId>) -> bool {
        self.change(ChangeMembers::ReplaceAllVoters(ids)).await
    }

    async fn change(&self, change: ChangeMembers<RaftId, String>) -> bool {
        matches!(self.scope.run(Box::pin(self.raft.change_membership(change, true))).await, Some(Ok(_)))
    }

    pub(crate) async fn transfer_leadership(&self, to: RaftId) {
        // The caller sees from the progress whether it worked.
        let _ = self.scope.run(self.raft.trigger().transfer_leader(to)).await;
    }

    /// Returns the number of bytes that this member has appended to its log since it started.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended.load(Ordering::Relaxed)
    }

    /// Removes the log up to `index`, as far as the previous call has allowed, and allows the next call to remove
    /// everything that is applied now.
    pub(crate) async fn compact(&self, index: u64) {
        let compact = async {
            self.raft.trigger().purge_log(index).await?;
            self.raft.trigger().snapshot().await
        };
        // An error means that Raft has stopped.
        let _ = self.scope.run(compact).await;
    }

    /// Handles a Raft message from another member.
    pub(crate) async fn serve(&self, rpc: Rpc) -> Response {
        self.scope.run(Box::pin(self.dispatch(rpc))).await.flatten().unwrap_or(Response::Unknown)
    }

    async fn dispatch(&self, rpc: Rpc) -> Option<Response> {
        Some(match rpc {
            Rpc::Append { vote, previous, entries, committed } => {
                let request = AppendEntriesRequest {
                    vote: types::vote(vote),
                    prev_log_id: previous.map(types::log_id),
                    entries: entries.into_iter().map(types::entry).collect(),
                    leader_commit: committed.map(types::log_id),
                };
                match self.raft.append_entries(request).await.ok()? {
                    Ok(_) => Response::Done,
                    Err(AppendError::Conflict { .. }) => Response::Conflict,
                    Err(AppendError::HigherVote(vote)) => Response::Ballot(types::ballot(vote)),
                }
            }
            Rpc::Vote { vote, last, is_pre_vote, is_transfer } => {
                let (vote, last_log_id) = (types::vote(vote), last.map(types::log_id));
                // The message does not name the leader that began a transfer, so assume the current one. A delayed
                // transfer can then end a later leader's lease, on which no read relies.
                let leadership_transfer_from = is_transfer.then(|| self.raft.metrics().borrow_watched().vote);
                let request = VoteRequest { vote, last_log_id, leadership_transfer_from };
                let voted = match is_pre_vote {
                    true => self.raft.pre_vote(request).await.ok()?,
                    false => self.raft.vote(request).await.ok()?,
                };
                let (vote, last) = (types::ballot(voted.vote), voted.last_log_id.map(types::position));
                Response::Voted { vote, is_granted: voted.vote_granted, last }
            }
            Rpc::TransferLeadership { vote, to, last } => {
                let request = TransferLeaderRequest::new(types::vote(vote), to, last.map(types::log_id));
                self.raft.handle_transfer_leader(request).await.ok()?.ok().map(|()| Response::Done)?
            }
            Rpc::Snapshot { transfer, chunk, rows, vote } => {
                self.receive((transfer, chunk), rows, vote).await?
            }
            Rpc::LogReverted => Response::Refused,
        })
    }

    /// Stores a chunk of a snapshot, and installs the snapshot if `vote` marks the chunk as the last.
    async fn receive(
        &self,
        chunk: (u64, u64),
        rows: Vec<(Bytes, Bytes)>,
        vote: Option<Ballot>,
    ) -> Option<Response> {
        let mut incoming = self.incoming.lock().await;
        let is_first = chunk.1 == 0;
        if is_first {
            incoming.digest = Digest::default();
        } else if incoming.next != chunk {
            return Some(Response::Refused);
        }
        incoming.next = (chunk.0, chunk.1 + 1);

        for (key, row) in &rows {
            incoming.digest.add(key, row);
        }
        let receive = move |storage: &Storage| storage.write(|writer| writer.receive(is_first, &rows));
        let header = self.storage.run_write(receive).await.ok()?;
        let Some(vote) = vote else { return Some(Response::Done) };

        if let Err(error) = incoming.digest.verify(&header) {
            tracing::error!(%error, "refusing the leader's copy of the cluster state");
            return Some(Response::Refused);
        }
        let snapshot = openraft::Snapshot { meta: types::meta(&header), snapshot: SnapshotData::Received };
        let installed = self.raft.install_full_snapshot(types::vote(vote), snapshot).await.ok()?;
        Some(Response::Ballot(types::ballot(installed.vote)))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Waits for changes of a member's [`Progress`].
pub(crate) struct ProgressWatch {
    role: WatchReceiverOf<Types, openraft::metrics::RaftServerMetrics<Types>>,
    all: WatchReceiverOf<Types, openraft::RaftMetrics<Types>>,
}

impl ProgressWatch {
    /// Waits until the member's role, vote or membership changes, or with `is_detailed` until anything changes.
    /// Cancellation safe.
    pub(crate) async fn changed(&mut self, is_detailed: bool) {
        let changed = if is_detailed { self.all.changed().await } else { self.role.changed().await };
        if changed.is_err() {
            std::future::pending().await
        }
    }
}

fn config(time_scale: u64) -> Arc<Config> {
    let config = Config {
        heartbeat_interval: HEARTBEAT_MS * time_scale,
        election_timeout_min: ELECTION_MS.start * time_scale,
        election_timeout_max: ELECTION_MS.end * time_scale,
        enable_pre_vote: Some(true),
        // A restarted leader has not applied its last entries, and would serve stale reads.
        enable_leader_restore: Some(false),
        // The leader then syncs an entry while the followers do.
        broadcast_submitted_on_append: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(KEPT_ENTRIES / 4),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        backoff: Some(format!("20ms 40ms ...{HEARTBEAT_MS}ms")),
        ..Config::default()
    };
    Arc::new(config.validate().expect("the constants are valid"))
}
