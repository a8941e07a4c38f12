//! The requests and responses about share groups that control nodes exchange.

use bytes::Bytes;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;

use super::Shares;
use super::group::GroupStatus;
use super::peer::{Peer, ResponseOutcome};
use super::wire::{BatchEntry, GroupReport, ShareRequest, ShareResponse};
use crate::exchange::{Answer, Question};
use crate::filter::Filter;
use crate::now::Now;
use crate::wire::{self, WireMessage};

impl Shares {
    /// Returns the next request to send. At most one request per node is in flight.
    pub(crate) fn poll_request(&mut self, now: Now) -> Option<Question> {
        let needs_groups = !self.replay.is_empty();
        let peer = self.peers.values_mut().find(|peer| peer.is_due(now, needs_groups))?;
        let (to, plan) = (peer.boot.node.clone(), peer.start_request());
        let statuses: Vec<GroupStatus> =
            plan.groups.iter().map(|name| self.report_status(&to, name)).collect();
        let peer = self.peers.get(&to)?;
        let groups = plan.groups.iter().zip(statuses);
        let entries = peer.unacked().iter().map(|assignment| BatchEntry {
            index: assignment.index,
            group: assignment.group.as_str(),
            message: WireMessage::new(now, &assignment.message),
        });
        self.version += 1;
        let body = wire::encode(&ShareRequest {
            from: self.me.clone(),
            to: peer.boot.generation,
            epoch: peer.epoch,
            request: plan.request,
            knows: peer.has_reported_some,
            is_reset: plan.is_reset,
            is_all: plan.is_all,
            version: self.version,
            groups: groups.map(|(name, status)| GroupReport::new(name.as_str(), status)).collect(),
            batch: plan.batch,
            entries: entries.collect(),
        });
        Some(Question { to, body })
    }

    /// Handles the outcome of the request that was sent to `from`.
    pub(crate) fn handle_response(&mut self, now: Now, from: &NodeId, answer: &Answer) {
        let Some(peer) = self.peers.get_mut(from) else { return };
        let response = match answer {
            Answer::NotSupported => {
                peer.is_supported = false;
                let returned = peer.clear();
                self.reassign(now, from, returned);
                return self.handle_availability_change();
            }
            Answer::Reply(bytes) => wire::decode::<ShareResponse<'_>>(bytes),
            Answer::Failed => None,
        };
        // If another generation of the node responded, it has not processed the request. A membership update
        // will report the restart soon.
        let Some(response) =
            response.filter(|response| response.is_known && response.boot == peer.boot.generation)
        else {
            return peer.fail(now);
        };
        let was_full = !peer.has_capacity();
        let ResponseOutcome { known, accepted, returned } = peer.handle_response(&response.refused);
        self.resync_if_needed(from, response.knows);
        for assignment in accepted {
            self.settled_publishes.extend(assignment.receipt);
            if let Some(&at) = self.by_name.get(&assignment.group) {
                self.groups[at].release(from, 1);
            }
        }
        for report in &response.groups {
            self.apply_report(now, from, response.version, report);
        }
        // Requeue refused messages first, so that they go ahead of the queued ones.
        self.reassign(now, from, returned);
        if was_full {
            self.drain_queues(now);
        } else {
            self.drain_reported_queues(now, &response.groups);
        }
        for name in known {
            if let Some(&at) = self.by_name.get(&name) {
                self.groups[at].known_at.insert(from.clone());
                self.settle_subscribers(at);
            }
        }
    }

    /// Handles a request from another control node. Returns the response, which lists the messages that no
    /// local member could accept, or `None` if the request is malformed or in a newer format.
    pub(crate) fn handle_request(&mut self, now: Now, body: &Bytes) -> Option<Bytes> {
        let request: ShareRequest<'_> = wire::decode(body)?;
        let (boot, from) = (self.me.generation, &request.from.node);
        // The sender may be unknown here, because one of the two nodes can have outdated membership.
        let peer = self.peers.get_mut(from).filter(|peer| peer.boot == request.from);
        let peer = peer.filter(|_| request.to == boot);
        let Some(peer) =
            peer.and_then(|peer| peer.record_request(request.epoch, request.request).then_some(peer))
        else {
            let (refused, groups) = (Vec::new(), Vec::new());
            let response = ShareResponse { boot, is_known: false, knows: false, refused, version: 0, groups };
            return Some(wire::encode(&response));
        };
        // A node that sends this request supports share groups.
        peer.is_supported = true;
        self.resync_if_needed(from, request.knows);
        self.apply_reports(now, &request);
        self.drain_reported_queues(now, &request.groups);
        let named: SortedSet<&str> = request.entries.iter().map(|entry| entry.group).collect();
        let refused = self.accept_batch(now, from, request.batch, request.entries, body);
        let statuses: Vec<(Filter, GroupStatus)> = named
            .into_iter()
            .filter_map(|name| Filter::new(name).ok())
            .map(|name| {
                let status = self.report_status(from, &name);
                (name, status)
            })
            .collect();
        self.version += 1;
        let groups = statuses.iter().map(|(name, status)| GroupReport::new(name.as_str(), *status)).collect();
        let knows = self.peers.get(from).is_some_and(|peer| peer.has_reported_some);
        Some(wire::encode(&ShareResponse {
            boot,
            is_known: true,
            knows,
            refused,
            version: self.version,
            groups,
        }))
    }

    /// Applies the group reports of a request, and removes stale groups once the sender's list is complete.
    fn apply_reports(&mut self, now: Now, request: &ShareRequest<'_>) {
        let from = &request.from.node;
        if request.is_reset {
            self.groups.iter_mut().for_each(|(_, group)| group.mark_stale(from));
        }
        for report in &request.groups {
            self.apply_report(now, from, request.version, report);
        }
        let Some(peer) = self.peers.get_mut(from) else { return };
        let was_complete = peer.has_reported_all && !request.is_reset;
        peer.has_reported_some |= request.is_reset;
        peer.has_reported_all = peer.has_reported_some && (was_complete || request.is_all);
        if peer.has_reported_all && !was_complete {
            for at in self.all_groups() {
                if self.groups[at].remove_stale(from) {
                    self.remove_if_unused(at);
                }
            }
            self.update_awaits_groups();
        }
    }

    /// Applies another node's report on one group, and replays buffered messages to a newly discovered group.
    fn apply_report(&mut self, now: Now, from: &NodeId, version: u64, report: &GroupReport<'_>) {
        let Some(at) = self.by_name.get(report.group()).copied().or_else(|| {
            let name = Filter::new(report.group()).ok().filter(|_| report.status().connected.is_some())?;
            self.get_or_create_group(&name)
        }) else {
            return;
        };
        let group = &mut self.groups[at];
        group.apply_report(from, version, report.status());
        let is_initial = self.peers.get(from).is_some_and(|peer| !peer.has_reported_all);
        if is_initial && group.known_since > 0 {
            let end = std::mem::take(&mut group.known_since);
            for message in self.replay.before(now, end, &group.topics) {
                self.lost += group.queue.push(message, true);
            }
        }
        self.remove_if_unused(at);
    }

    fn drain_reported_queues(&mut self, now: Now, groups: &[GroupReport<'_>]) {
        for report in groups {
            if let Some(&at) = self.by_name.get(report.group()) {
                self.drain_queue(now, at);
            }
        }
    }

    /// Delivers a batch to local members. Returns the indexes of the messages for which no member is ready. A
    /// duplicate batch gets the same result.
    fn accept_batch(
        &mut self,
        now: Now,
        from: &NodeId,
        batch: u64,
        entries: Vec<BatchEntry<'_>>,
        body: &Bytes,
    ) -> Vec<u32> {
        let Some(received) = self.peers.get(from).map(|peer| &peer.received) else { return Vec::new() };
        if entries.is_empty() || batch <= received.batch {
            return received.refused.clone();
        }
        let mut refused = Vec::new();
        for BatchEntry { index: number, group, message } in entries {
            let Some(message) = message.message(now, body) else { continue };
            if message.expires_at.is_some_and(|at| at <= now.at) {
                continue;
            }
            match self.by_name.get(group).copied() {
                Some(at) if self.groups[at].ready().len() > 0 => self.deliver_locally(at, message.into()),
                _ => refused.push(number),
            }
        }
        if let Some(peer) = self.peers.get_mut(from) {
            (peer.received.batch, peer.received.refused) = (batch, refused.clone());
        }
        refused
    }

    /// Returns the status of a share group's members on this node, to be reported to the node `to`. Remembers
    /// whether the report says that no member can accept a message.
    fn report_status(&mut self, to: &NodeId, name: &Filter) -> GroupStatus {
        let status = self.local_status(name);
        if let Some(&at) = self.by_name.get(name) {
            let reported_full = &mut self.groups[at].reported_full;
            if status.ready == 0 {
                reported_full.insert(to.clone())
            } else {
                reported_full.remove(to)
            };
        }
        status
    }

    /// Resends this node's list of share groups if the peer has lost it. This is the case if the peer had
    /// acknowledged the list, but now reports (`knows` is `false`) that it has none of it.
    fn resync_if_needed(&mut self, node: &NodeId, knows: bool) {
        if !knows && self.peers.get(node).is_some_and(Peer::has_begun) {
            let groups = self.own_groups();
            if let Some(peer) = self.peers.get_mut(node) {
                peer.restart_sync(groups);
            }
        }
    }
}
