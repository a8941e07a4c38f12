//! Sends the messages of openraft to the other members.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::Stream;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use phalanx_base::{Entropy, NodeId};
use tokio::time::Instant;

use super::commit_notices;
use super::log_store::LogStore;
use super::state_machine::SnapshotData;
use super::types::{self, Types};
use crate::command::Ballot;
use crate::message::{Request, RequestError, Response, Rpc};
use crate::network::{Client, REQUEST_TIMEOUT};
use crate::rules::group::{GroupId, Position, RaftId};
use crate::rules::history::{Epoch, hash};
use crate::rules::tally::Tally;
use crate::storage::Storage;
use crate::storage::snapshot::Snapshot;

/// The interval of heartbeats that bring a learner no news. Learners start no elections, and there may be hundreds.
const LEARNER_HEARTBEAT: Duration = Duration::from_millis(800);

/// The least timeout of a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1_100);

/// The timeout of an append. A frozen link fails sooner than a slow disk answers.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a [`Channel`] for each of openraft's tasks.
#[derive(Clone)]
pub(super) struct Transport {
    pub(super) group: GroupId,
    pub(super) client: Client,
    pub(super) storage: Storage,
    pub(super) log: LogStore,
    pub(super) entropy: Arc<dyn Entropy>,
    /// Whether the member sends nothing, so that the others elect a leader without it.
    pub(super) is_muted: Arc<AtomicBool>,
    /// Whether another member has refused a [`Tally`]. This member then sends nothing either.
    pub(super) is_reverted: Arc<AtomicBool>,
    /// The number of channels so far.
    pub(super) channels: Arc<AtomicU64>,
}

impl Transport {
    fn channel(&self, to: RaftId, name: &str, is_heartbeat: bool) -> Channel {
        let node = NodeId::new(name).ok();
        Channel {
            transport: self.clone(),
            to,
            node,
            is_heartbeat,
            number: self.channels.fetch_add(1, Ordering::Relaxed),
            acknowledgements: 0,
            acknowledged: None,
            may_abridge: false,
            is_passive: Arc::default(),
        }
    }
}

impl RaftNetworkFactory<Types> for Transport {
    type Network = Channel;

    async fn new_client(&mut self, to: RaftId, name: &String) -> Channel {
        self.channel(to, name, false)
    }

    async fn new_heartbeat_client(&mut self, to: RaftId, name: &String) -> Channel {
        self.channel(to, name, true)
    }
}

/// The connection from one of openraft's tasks to one member.
pub(super) struct Channel {
    transport: Transport,
    to: RaftId,
    node: Option<NodeId>,
    is_heartbeat: bool,
    number: u64,
    acknowledgements: u64,
    /// The last append that the member has accepted on this channel.
    acknowledged: Option<Acknowledged>,
    /// Whether the member has accepted the previous append.
    may_abridge: bool,
    /// Whether the member awaited no commit at that time.
    is_passive: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
struct Acknowledged {
    sent_at: Instant,
    vote: Ballot,
    last: Option<Position>,
    committed: Option<Position>,
}

fn unreachable(error: RequestError) -> Unreachable<Types> {
    Unreachable::new(&error)
}

impl Channel {
    async fn send(&self, rpc: Rpc, limit: Duration) -> Result<Response, Unreachable<Types>> {
        let Transport { group, client, log, is_muted, is_reverted, .. } = &self.transport;
        let may_send = !is_muted.load(Ordering::Relaxed) && !is_reverted.load(Ordering::Relaxed);
        let node = self.node.as_ref().filter(|_| may_send);
        let node = node.ok_or_else(|| unreachable(RequestError::NotSent))?;
        let (from, group, to, mut log) = (client.me.clone(), *group, self.to, log.outline().0);
        let request = match log.epochs.last().copied() {
            None => Request::Raft { from, group, to, rpc },
            Some(last) => {
                if self.may_abridge && self.acknowledged.is_some_and(|known| known.last >= Some(last.first)) {
                    (log.epochs, log.is_abridged) = (vec![last], true);
                }
                Request::RaftWithEpochs { from, group, to, tally: self.tally(&rpc, last), rpc, log }
            }
        };
        client.request(node, &request, limit).await.map_err(unreachable)
    }

    /// Returns the tally of an append, once the leader's random number makes the channel's ID unique.
    fn tally(&self, rpc: &Rpc, epoch: Epoch) -> Option<Tally> {
        let Rpc::Append { vote, .. } = rpc else { return None };
        (epoch.is_unique && (epoch.first.term, epoch.first.leader) == (vote.term, vote.leader))
            .then(|| Tally { channel: hash(&(epoch.id, self.number)), count: self.acknowledgements })
    }

    /// Returns whether a heartbeat to a learner would only repeat a recent one.
    fn is_redundant(&self, vote: Ballot, committed: Option<Position>) -> bool {
        let is_voter = || {
            let header = self.transport.storage.header();
            header.borrow().members.1.voters.iter().any(|voters| voters.contains(&self.to))
        };
        let repeats = |last: Acknowledged| {
            (last.vote, last.committed) == (vote, committed)
                && Instant::now() < last.sent_at + LEARNER_HEARTBEAT
        };
        self.is_heartbeat && self.acknowledged.is_some_and(repeats) && !is_voter()
    }

    async fn request_vote(
        &self,
        request: VoteRequest<Types>,
        is_pre_vote: bool,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let (vote, last) = (types::ballot(request.vote), request.last_log_id.map(types::position));
        let rpc =
            Rpc::Vote { vote, last, is_pre_vote, is_transfer: request.leadership_transfer_from.is_some() };
        match self.send(rpc, option.hard_ttl()).await? {
            Response::Voted { vote, is_granted, last } => {
                Ok(VoteResponse::new(types::vote(vote), last.map(types::log_id), is_granted))
            }
            _ => Err(unreachable(RequestError::Lost).into()),
        }
    }

    async fn send_snapshot(
        &self,
        vote: Ballot,
        mut snapshot: Box<Snapshot>,
    ) -> Result<Ballot, Unreachable<Types>> {
        let transfer = self.transport.entropy.bits64();
        for chunk in 0.. {
            // After an error, this node stops leading, so that a node with an intact replica can send it.
            let read = self.transport.storage.run(move |storage| {
                Ok((snapshot.next_chunk().inspect_err(|error| storage.fail(error))?, snapshot))
            });
            let ((rows, is_last), rest) = read.await.map_err(|error| Unreachable::new(&error))?;
            snapshot = rest;
            let rpc = Rpc::Snapshot { transfer, chunk, rows, vote: is_last.then_some(vote) };
            match self.send(rpc, REQUEST_TIMEOUT).await? {
                Response::Done => {}
                Response::Ballot(vote) => return Ok(vote),
                _ => break,
            }
        }
        Err(unreachable(RequestError::Lost))
    }
}

impl RaftNetworkV2<Types> for Channel {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (vote, previous) = (types::ballot(request.vote), request.prev_log_id.map(types::position));
        let (committed, sent_at) = (request.leader_commit.map(types::position), Instant::now());
        if self.is_redundant(vote, committed) {
            return Err(unreachable(RequestError::NotSent).into());
        }
        let entries: Vec<_> = request.entries.into_iter().map(types::log_entry).collect();
        let last = entries.last().map(|entry| entry.position).or(previous);
        // A heartbeat names the last entry that the member has acknowledged.
        let has_previous = self.is_heartbeat
            || self.acknowledged.is_some_and(|known| known.vote == vote && known.last >= previous);
        // openraft sends no heartbeat while one is in flight, so a lost one must fail before an election starts.
        let limit =
            if self.is_heartbeat { (option.hard_ttl() * 2).max(HEARTBEAT_TIMEOUT) } else { APPEND_TIMEOUT };
        let response = self.send(Rpc::Append { vote, previous, entries, committed }, limit).await?;
        self.may_abridge = matches!(response, Response::Done | Response::DoneAndPassive);
        self.is_passive.store(response == Response::DoneAndPassive, Ordering::Relaxed);
        match response {
            Response::Done | Response::DoneAndPassive => {
                self.acknowledged = Some(Acknowledged { sent_at, vote, last, committed });
                self.acknowledgements += 1;
                return Ok(Ok(last.map(types::log_id)));
            }
            Response::Ballot(vote) => return Ok(Err(AppendError::HigherVote(types::vote(vote)))),
            Response::SenderReverted => self.transport.is_reverted.store(true, Ordering::Relaxed),
            Response::Conflict if has_previous => drop(self.send(Rpc::LogReverted, limit).await),
            Response::Conflict if let Some(log_id) = request.prev_log_id => {
                return Ok(Err(AppendError::Conflict { log_id, hint: None }));
            }
            _ => {}
        }
        Err(unreachable(RequestError::Lost).into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        appends: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let appends = commit_notices::merge(appends, self.is_passive.clone());
        stream_append_sequential(self, appends, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(request, false, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(request, true, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotData::Taken(snapshot) = snapshot.snapshot else {
            return Err(unreachable(RequestError::NotSent).into());
        };
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(types::ballot(vote), snapshot) => Ok(SnapshotResponse::new(types::vote(sent?))),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let (vote, last) = (types::ballot(*request.from_leader()), request.last_log_id().copied());
        let rpc =
            Rpc::TransferLeadership { vote, to: *request.to_node_id(), last: last.map(types::position) };
        match self.send(rpc, option.hard_ttl()).await? {
            Response::Done => Ok(Ok(())),
            _ => Err(unreachable(RequestError::Lost).into()),
        }
    }
}
