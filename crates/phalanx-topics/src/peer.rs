//! The sync state for one other control node: what remains to be sent, and what has been received.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, planted};

use crate::exchange::{Answer, Receipt};
use crate::gaps::{Doubt, GapReport, TopicLog};
use crate::now::Now;
use crate::outbox::Outbox;
use crate::retained::Retained;
use crate::route_sync::{RouteChunk, RouteLog, SyncState};
use crate::routes::PeerIndex;
use crate::subscriptions::Subscriptions;
use crate::wire::{self, ResponseTrailer, RouteUpdate, SyncRequest, WireMessage};

/// The maximum size of a request in bytes, unless a single message is larger. It is below the one-megabyte
/// limit of a call between nodes.
const REQUEST_BYTES_MAX: usize = 960 << 10;

/// The maximum number of retained-message updates queued for a peer. Three of the largest fit in a request.
const RETAINED_MAX: usize = 3;

/// How often a peer is asked whether it has the retained messages that publishers wait for. Polling matters
/// only if the peer gets them from a third node.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before retrying after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// How often the route checksum is verified with a peer that has been sent routes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum number of route updates that wait separately for a peer's retained messages.
const BARRIERS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) boot: Boot,
    pub(crate) index: PeerIndex,
    /// The epoch number that this node puts in its requests to the peer. If the peer is removed and added
    /// again, it gets a higher epoch.
    epoch: u64,
    pub(crate) is_live: bool,
    /// Whether the peer supports topics. Versions before 0.1.4 do not.
    pub(crate) is_supported: bool,
    /// Whether the peer runs a version before 0.1.14, whose group members receive no stored messages.
    pub(crate) is_outdated: bool,
    /// For each recent route update, the position in the route log before it, and the version of the peer's
    /// retained messages when it took effect. The peer has not forwarded the messages up to that version.
    barriers: VecDeque<(Option<u64>, u64)>,
    pub(crate) outbox: Outbox,
    retained: VecDeque<Bytes>,
    /// The version of this node's retained messages that the peer should confirm.
    pub(crate) retained_wanted: u64,
    /// The version of this node's retained messages that has been queued for the peer.
    retained_queued: u64,
    /// The version of this node's retained messages that the peer has confirmed.
    pub(crate) retained_confirmed: u64,
    confirm_at: Option<Instant>,
    sync_state: SyncState,
    in_flight: Option<InFlight>,
    /// Whether a queued message did not fit into the last request to this peer. If so, the next request
    /// carries nothing but queued messages.
    messages_deferred: bool,
    retry_at: Option<Instant>,
    /// When the route checksum is next verified, or `None` if the peer has never been sent routes.
    check_at: Option<Instant>,
    /// The number of requests sent to the peer.
    requests_sent: u64,
    pub(crate) received: Received,
    /// The reasons to request the peer's recent topics.
    pub(crate) doubt: Doubt,
    /// Whether this node may have been unreachable since the peer's last response.
    pub(crate) may_have_backlog: bool,
}

/// The latest sequence numbers received from a peer, used to discard duplicates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Received {
    /// When the peer's last request arrived. Before the first one, this is when this node started.
    at: Instant,
    /// The latest epoch seen in the peer's requests. The peer restarts its sequence numbers in each new
    /// epoch.
    epoch: u64,
    request: u64,
    /// The sequence number of the last message received from the peer.
    message: u64,
}

impl Received {
    pub(crate) fn nothing(started_at: Instant) -> Self {
        Self { at: started_at, epoch: 0, request: 0, message: 0 }
    }
}

/// A request that is awaiting its response.
#[derive(Debug)]
struct InFlight {
    /// The peer's sync state once it has acknowledged the request.
    next_state: SyncState,
    /// Whether the request carries a route update.
    has_routes: bool,
    /// The number of retained-message updates in the request.
    retained: usize,
    /// The doubt that the response resolves.
    doubt: Doubt,
}

impl Peer {
    pub(crate) fn new(boot: Boot, index: PeerIndex, epoch: u64, outbox: Outbox, received: Received) -> Self {
        Self {
            boot,
            index,
            epoch,
            is_live: false,
            is_supported: true,
            is_outdated: false,
            barriers: VecDeque::new(),
            outbox,
            retained: VecDeque::new(),
            retained_wanted: 0,
            retained_queued: 0,
            retained_confirmed: 0,
            confirm_at: None,
            sync_state: SyncState::Unsynced,
            in_flight: None,
            messages_deferred: false,
            retry_at: None,
            check_at: None,
            requests_sent: 0,
            received,
            doubt: Doubt::default(),
            may_have_backlog: false,
        }
    }

    /// Returns whether the peer is alive and supports topics.
    pub(crate) fn is_available(&self) -> bool {
        self.is_live && self.is_supported
    }

    /// Returns the number of QoS 1 and 2 messages that were dropped from the peer's queue. A peer that has never
    /// sent a request has no known subscribers, so its messages do not count.
    pub(crate) fn lost(&self) -> u64 {
        if self.received.epoch > 0 { self.outbox.lost() } else { 0 }
    }

    /// Returns whether the peer may be forwarding only the messages that match this node's subscriptions. Until it has
    /// been sent those subscriptions, it forwards every message.
    pub(crate) fn may_filter_messages(&self) -> bool {
        self.is_supported && self.requests_sent > 0
    }

    /// Returns the doubts that no response will resolve, because the peer is being removed.
    pub(crate) fn remaining_doubt(&self) -> Doubt {
        let mut doubt = self.doubt;
        if let Some(in_flight) = &self.in_flight {
            doubt.add(in_flight.doubt);
        }
        if self.may_have_backlog && self.received.epoch > 0 {
            doubt.add(Doubt::dropped(self.received.at));
        }
        doubt
    }

    /// Returns how far the peer has caught up with this node's log of route changes, as a position in that
    /// log.
    pub(crate) fn synced_until(&self) -> Option<u64> {
        self.sync_state.until()
    }

    /// Returns the position up to which the peer has the routes, and this node has the retained messages that
    /// the peer wrote before it had them.
    pub(crate) fn subscribed_until(&self) -> Option<u64> {
        self.barriers.front().map_or(self.synced_until(), |(before, _)| self.synced_until().min(*before))
    }

    pub(crate) fn pass_barriers(&mut self, retained: &Retained) {
        self.barriers.retain(|(_, version)| *version > retained.replicated_version(&self.boot));
    }

    /// Records a request's epoch and sequence numbers. Returns whether it is newer than all previous requests
    /// from the peer.
    pub(crate) fn accept_request(&mut self, now: Now, request: &SyncRequest<'_>) -> bool {
        let before = self.received;
        if (request.epoch, request.request) <= (before.epoch, before.request) {
            return false;
        }

        // A new epoch means that the peer had removed this node. Versions up to 0.1.15 show that in no other way.
        let is_new_epoch = request.epoch > before.epoch;
        let last_message = if is_new_epoch { 0 } else { before.message };
        let preceding = request.first.saturating_sub(1);
        if preceding > last_message || (is_new_epoch && before.epoch > 0) {
            self.doubt.add(Doubt::dropped(before.at));
        }

        let message = last_message.max(preceding);
        self.received = Received { at: now.at, epoch: request.epoch, request: request.request, message };
        true
    }

    /// Records a message's sequence number. Returns `false` for a duplicate.
    pub(crate) fn accept_message(&mut self, number: u64) -> bool {
        let is_new = number > self.received.message || planted!("repeats-unknown");
        self.received.message = self.received.message.max(number);
        is_new
    }

    /// Returns the sequence number of the last message received from the peer.
    pub(crate) fn last_received(&self) -> u64 {
        self.received.message
    }

    /// Returns whether the peer is alive and has yet to confirm retained messages.
    pub(crate) fn lacks_retained(&self) -> bool {
        self.is_available() && self.retained_confirmed < self.retained_wanted
    }

    /// Queues the pending retained-message updates, once the previous ones have been acknowledged. The writes
    /// made in the meantime thus share one request.
    pub(crate) fn pull_retained(&mut self, retained: &mut Retained) {
        if !self.is_available() || self.in_flight.is_some() || !self.retained.is_empty() {
            return;
        }
        let is_awaited = self.lacks_retained();
        if is_awaited {
            retained.flush();
        }
        self.retained
            .extend(std::iter::from_fn(|| retained.poll_transmit(&self.boot.node)).take(RETAINED_MAX));
        if is_awaited && self.retained.len() < RETAINED_MAX {
            self.retained_queued = retained.version();
        }
    }

    /// Returns whether there is something to send to the peer and a request can be sent now.
    fn is_due(&self, now: Now, log: &RouteLog) -> bool {
        self.is_available()
            && self.in_flight.is_none()
            && self.retry_at.is_none()
            && (!self.outbox.is_empty()
                || !self.retained.is_empty()
                || self.lacks_retained() && self.confirm_at.is_none_or(|at| at <= now.at)
                || self.lacks_routes(log)
                || !self.doubt.is_empty()
                || self.check_at.is_some_and(|at| at <= now.at))
    }

    /// Returns whether the peer needs an update of this node's routes. A node that has never had a route
    /// sends its empty route list only to peers that have contacted it. Those peers need the list because
    /// they forward every message to this node until they have it.
    fn lacks_routes(&self, log: &RouteLog) -> bool {
        let is_needed =
            log.end() > 0 || self.check_at.is_some() || self.received.epoch > 0 || !self.doubt.is_empty();
        is_needed && self.sync_state.until() != Some(log.end())
    }

    /// Encodes the next request to the peer, if one is due.
    pub(crate) fn next_request(
        &mut self,
        now: Now,
        me: &Boot,
        log: &RouteLog,
        subscriptions: &Subscriptions,
    ) -> Option<Bytes> {
        // Clear an expired backoff, or `poll_timeout` would keep returning a time in the past.
        self.retry_at = self.retry_at.filter(|until| *until > now.at);
        if !self.is_due(now, log) {
            return None;
        }
        let needs_routes = self.lacks_routes(log) || self.check_at.is_some_and(|at| at <= now.at);
        let chunk =
            (needs_routes && !self.messages_deferred).then(|| self.sync_state.next(log, subscriptions));
        let next_state =
            chunk.as_ref().map_or_else(|| self.sync_state.clone(), |chunk| chunk.next_state.clone());
        let routes = chunk.map(|chunk| route_update(&chunk, log, subscriptions));
        let mut remaining = REQUEST_BYTES_MAX;
        remaining -= routes.as_ref().map_or(0, |routes| routes.added.len() + routes.removed.len());
        let retained = self.retained.iter().map_while(|message| {
            remaining = remaining.checked_sub(message.len())?;
            Some(message.as_ref())
        });
        let retained: Vec<&[u8]> = if self.messages_deferred { Vec::new() } else { retained.collect() };
        // The first message is sent whatever its size, unless the request also carries routes or retained
        // updates.
        let has_other_content = remaining < REQUEST_BYTES_MAX;
        let (first, messages) = self.outbox.first(remaining, !has_other_content);
        let messages: Vec<WireMessage<'_>> = messages.map(|message| WireMessage::new(now, message)).collect();
        self.messages_deferred = messages.is_empty() && !self.outbox.is_empty();

        // The report must cover the whole time in which the peer lacked routes.
        let completes_routes = next_state.until() == Some(log.end());
        let doubt = if completes_routes { std::mem::take(&mut self.doubt) } else { Doubt::default() };

        self.in_flight =
            Some(InFlight { next_state, has_routes: routes.is_some(), retained: retained.len(), doubt });
        self.requests_sent += 1;
        self.confirm_at = Some(now.at + CONFIRM_INTERVAL);
        let request = SyncRequest {
            from: me.clone(),
            to: self.boot.generation,
            epoch: self.epoch,
            request: self.requests_sent,
            routes,
            retained,
            first,
            messages,
        };
        Some(if doubt.is_empty() { wire::encode(&request) } else { wire::encode(&(request, true)) })
    }

    /// Handles the outcome of the in-flight request, and passes the receipts of acknowledged messages to
    /// `settle`. Returns the doubt that the response resolves, with the peer's report.
    pub(crate) fn handle_answer(
        &mut self,
        now: Now,
        answer: &Answer,
        log: &mut TopicLog,
        settle: impl FnMut(Receipt),
    ) -> Option<(Doubt, GapReport)> {
        let InFlight { next_state, has_routes, retained, doubt } = self.in_flight.take()?;
        let response = match answer {
            Answer::NotSupported => {
                self.is_supported = false;
                self.outbox.clear(now.at, log, settle);
                return None;
            }
            Answer::Reply(bytes) => wire::decode_response(bytes),
            Answer::Failed => None,
        };
        // If another generation of the node responded, it has not processed the request. A membership update
        // will report the restart soon.
        let Some((response, ResponseTrailer { replicated, version, report })) =
            response.filter(|(response, ..)| response.is_known && response.boot == self.boot.generation)
        else {
            self.retry_at = Some(now.at + RETRY_BACKOFF);
            self.doubt.add(doubt);
            return None;
        };

        self.retry_at = None;
        self.may_have_backlog = false;
        self.retained.drain(..retained);
        // Versions up to 0.1.12 do not report what they have applied, so their response must suffice.
        let sent = self.retained.is_empty().then_some(self.retained_queued);
        self.retained_confirmed = self.retained_confirmed.max(replicated.or(sent).unwrap_or(0));
        self.is_outdated = version.is_none();
        if let Some(version) = version.filter(|_| next_state.until() != self.synced_until()) {
            let merged = if self.barriers.len() == BARRIERS_MAX { self.barriers.pop_back() } else { None };
            self.barriers.push_back((merged.map_or(self.synced_until(), |(before, _)| before), version));
        }
        self.sync_state = if response.routes_match { next_state } else { SyncState::Unsynced };
        if has_routes {
            self.check_at = Some(now.at + CHECK_INTERVAL);
        }
        self.outbox.acknowledge(response.acked, settle);

        // Versions up to 0.1.15 send no report.
        (!doubt.is_empty()).then(|| (doubt, report.unwrap_or_else(GapReport::unknown)))
    }

    /// Returns when the next retry or check is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if !self.is_available() || self.in_flight.is_some() {
            return None;
        }
        let confirm_at = self.confirm_at.filter(|_| self.lacks_retained());
        self.retry_at.or(self.check_at.into_iter().chain(confirm_at).min())
    }
}

fn route_update(chunk: &RouteChunk, log: &RouteLog, subscriptions: &Subscriptions) -> RouteUpdate {
    RouteUpdate {
        is_reset: chunk.is_reset,
        is_partial: chunk.is_partial || chunk.next_state.until() != Some(log.end()),
        added: wire::pack(&chunk.changes.added),
        removed: wire::pack(&chunk.changes.removed),
        shapes: subscriptions.shapes(),
        checksum: subscriptions.checksum(),
    }
}
