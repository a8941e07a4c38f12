//! Answers the requests of other control nodes. A leader answers its own in the same way.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::NodeId;
use tokio::time::{Instant, timeout};

use super::shared::{Input, Route, Shared};
use crate::command::{Command, Proposal, Stamp, encode};
use crate::message::{Bulletin, Request, RequestError, Response, Rpc};
use crate::network::REQUEST_TIMEOUT;
use crate::raft::{Member, NotCommitted};
use crate::rules::group::{GroupId, RaftId};
use crate::rules::history::{Admission, Outline};
use crate::rules::tally::Tally;

/// The time without reads and writes after which a member lets the leader delay its commit notices.
const PASSIVE_AFTER: Duration = Duration::from_millis(200);

impl Shared {
    /// Sends a request to a node, which may be this one.
    pub(crate) async fn request(&self, to: &NodeId, request: Request) -> Result<Response, RequestError> {
        match *to == self.client.me {
            true => {
                timeout(REQUEST_TIMEOUT, Box::pin(self.serve(request))).await.map_err(|_| RequestError::Lost)
            }
            false => self.client.request(to, &request, REQUEST_TIMEOUT).await,
        }
    }

    pub(crate) async fn serve(&self, request: Request) -> Response {
        let response = match request {
            Request::Announce(bulletin) => {
                self.ask(|reply| Input::AnnouncedByOutdated(bulletin, reply)).await
            }
            Request::AnnounceHistory(whole) => {
                // A refusal would mean that this node is outdated.
                let response =
                    self.ask(|reply| Input::Announced(Bulletin::joined(*whole).into(), reply)).await;
                response.or(Some(Response::Unknown))
            }
            Request::RaftWithEpochs { from, group, to, rpc, log, tally } => {
                self.serve_raft(from, (group, to), rpc, log, tally).await
            }
            Request::Raft { from, group, to, rpc } => {
                self.serve_raft(from, (group, to), rpc, Outline::default(), None).await
            }
            Request::Propose { group, proposal } => self.commit(group, &proposal).await,
            Request::ReadIndex { group } => self.read_index(group).await,
            Request::Lag { group } => self.leader_of(group).map(|member| lag(&member)),
            Request::Recover { group } => {
                let is_recovered = self.ask(|reply| Input::Recover(group, reply)).await;
                (is_recovered == Some(true)).then_some(Response::Done)
            }
            Request::Relay { to, is_bulk, request } => Some(self.relay(&to, is_bulk, request).await),
        };
        response.unwrap_or(Response::Refused)
    }

    async fn serve_raft(
        &self,
        from: NodeId,
        (group, to): (GroupId, RaftId),
        rpc: Rpc,
        log: Outline,
        tally: Option<Tally>,
    ) -> Option<Response> {
        let member = self.route.borrow().member.clone();
        let member = member.filter(|member| (member.group, member.id) == (group, to))?;
        if tally.is_some_and(|tally| !member.tallies().record(tally)) {
            return Some(Response::SenderReverted);
        }
        let is_from_leader = matches!(rpc, Rpc::Append { .. } | Rpc::Snapshot { .. });
        match member.admit(&log) {
            _ if self.route.borrow().facts.forked.contains(&from) => return None,
            Admission::Accept => {}
            Admission::Rejoin if is_from_leader => {
                return self.ask(|reply| Input::LogReverted(to, reply)).await.and(None);
            }
            Admission::Rejoin | Admission::Refuse => return None,
        }
        // A later leader may have been restored from before the handover, and then lacks this replica's writes.
        let header = self.storage.header().borrow().clone();
        let replaces_detached =
            matches!(rpc, Rpc::Snapshot { .. }) && header.group.is_some() && header.applied.is_none();
        if replaces_detached && !log.is_in_term_of(self.handover_epoch.load(Ordering::Relaxed)) {
            return self.ask(|reply| Input::RepeatHandover(to, reply)).await.and(None);
        }
        if rpc == Rpc::LogReverted {
            return self.ask(|reply| Input::LogReverted(to, reply)).await.map(|()| Response::Done);
        }
        let is_passive = matches!(rpc, Rpc::Append { .. })
            && !log.epochs.is_empty()
            && self.requested_at.borrow().is_none_or(|at| Instant::now() >= at + PASSIVE_AFTER);
        let response = member.serve(rpc).await;
        if is_from_leader && matches!(response, Response::Done | Response::Conflict) {
            let is_news = self.route.borrow().facts.leader.as_ref() != Some(&from);
            *self.contact() = Some((from, Instant::now()));
            if is_news {
                self.wake.notify_one();
            }
        }
        Some(if is_passive && response == Response::Done { Response::DoneAndPassive } else { response })
    }

    async fn relay(&self, to: &NodeId, is_bulk: bool, request: Bytes) -> Response {
        let response = timeout(REQUEST_TIMEOUT, self.client.send(to, is_bulk, request)).await;
        response.unwrap_or(Err(RequestError::Lost)).unwrap_or_else(Response::Undelivered)
    }

    /// Returns this node's member if it leads `group`.
    fn leader_of(&self, group: GroupId) -> Option<Arc<Member>> {
        let route = self.route.borrow();
        route.member.clone().filter(|_| self.leads(&route, group))
    }

    fn leads(&self, route: &Route, group: GroupId) -> bool {
        route.facts.group == Some(group) && route.facts.leader.as_ref() == Some(&self.client.me)
    }

    /// Waits until this node no longer leads `group`.
    async fn deposed(&self, group: GroupId) {
        // An error means that the node has stopped.
        let _ = self.route.clone().wait_for(|route| !self.leads(route, group)).await;
    }

    /// Encodes a proposal as a log entry, with this node's clock and quota.
    pub(super) fn stamp(&self, proposal: &Proposal) -> Bytes {
        encode(&(Stamp { unix_ms: (self.unix_ms)(), quota: self.quota() }, proposal))
    }

    async fn commit(&self, group: GroupId, proposal: &Proposal) -> Option<Response> {
        let member = self.leader_of(group)?;
        let has_epochs = self.storage.header().borrow().history.has_epochs();
        let is_blocked = self.route.borrow().facts.is_blocked;
        let is_allowed =
            |it: &Command| (has_epochs || !it.needs_epochs()) && (!is_blocked || it.may_unblock());
        if !proposal.commands.iter().all(is_allowed) {
            return None;
        }
        let commit = async {
            let committed = member.commit(self.stamp(proposal)).await?;
            self.wait_for_backup(&member, committed.0).await;
            Ok(committed)
        };
        tokio::select! {
            biased;
            committed = commit => match committed {
                Ok((index, outcomes)) => Some(Response::Committed { index, outcomes }),
                Err(NotCommitted::NotAppended) => None,
                Err(NotCommitted::Unknown) => Some(Response::Unknown),
            },
            () = self.deposed(group) => Some(Response::Unknown),
        }
    }

    /// Waits until an entry that only this node had to sync is also on a learner, if one is alive. Never returns
    /// once this node has lost the lead.
    async fn wait_for_backup(&self, member: &Member, index: u64) {
        let mut routes = self.route.clone();
        loop {
            let route = routes.borrow_and_update().clone();
            let learners = match route.facts.backups {
                _ if !self.leads(&route, member.group) => return pending().await,
                Some(learners) if !phalanx_base::planted!("ack-without-learner") => learners,
                _ => return,
            };
            tokio::select! {
                biased;
                () = member.wait_replicated(&learners, index) => return,
                changed = routes.changed() => if changed.is_err() {
                    return pending().await;
                },
            }
        }
    }

    async fn read_index(&self, group: GroupId) -> Option<Response> {
        let member = self.leader_of(group).filter(|_| !self.route.borrow().facts.is_blocked)?;
        tokio::select! {
            biased;
            index = member.read_index() => Some(Response::Committed { index: index?, outcomes: Vec::new() }),
            () = self.deposed(group) => None,
        }
    }
}

fn lag(leader: &Member) -> Response {
    let progress = leader.progress();
    let entries = progress.last.map_or(0, |last| last.index + 1);
    let lag = |id: &RaftId| entries.saturating_sub(progress.matched.get(id).map_or(0, |index| index + 1));
    Response::Lag(progress.members.names.keys().map(|id| (*id, lag(id))).collect())
}
