//! The share group state for one peer: the groups to report to it, and the messages assigned to its members.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::Boot;
use phalanx_base::sorted::SortedSet;

use crate::exchange::Receipt;
use crate::filter::Filter;
use crate::message::{Message, Qos};
use crate::now::Now;

/// The maximum number of bytes assigned to one peer. Further messages wait in their group's queue.
const ASSIGNED_BYTES_MAX: usize = 4 << 20;

/// The maximum number of group reports in one request. With the longest names, they take half a megabyte.
const REPORTS_MAX: usize = 512;

/// The maximum number of messages in one request. The limit ensures that the response has space for a status
/// report on the share group of each message.
const BATCH_MAX: usize = 512;

/// The maximum total size of the messages in one request, unless a single message is larger.
const BATCH_BYTES_MAX: usize = 400 << 10;

/// The delay before retrying after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// A message that this node has assigned to another node, for delivery to one of that node's members of a
/// shared subscription.
#[derive(Debug)]
pub(super) struct Assignment {
    /// The message's index in its batch, set when it is added to one.
    pub(super) index: u32,
    pub(super) group: Filter,
    pub(super) message: Arc<Message>,
    /// The publisher's receipt, if the publisher waits for the acknowledgement.
    pub(super) receipt: Option<Receipt>,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) boot: Boot,
    /// The epoch number in this node's requests to the peer. If the peer is removed and added again, it gets
    /// a higher epoch.
    pub(super) epoch: u64,
    pub(super) is_live: bool,
    /// Whether the peer supports share groups. Versions before 0.1.5 do not.
    pub(super) is_supported: bool,
    /// Whether the peer has started to report its share groups since it was added. `has_reported_all` is set
    /// once it has finished.
    pub(super) has_reported_some: bool,
    pub(super) has_reported_all: bool,
    /// Whether the peer has acknowledged the first part of this node's list of shared subscription groups.
    /// `has_all` is set once the peer has the full list.
    has_begun: bool,
    has_all: bool,
    /// The shared subscription groups whose status has yet to be reported to the peer.
    unreported: SortedSet<Filter>,
    queued: VecDeque<Assignment>,
    /// The messages of the current batch, kept until the peer responds.
    unacked: Vec<Assignment>,
    /// The total size of the messages in `queued` and `unacked`.
    bytes: usize,
    batch: u64,
    requests_sent: u64,
    in_flight: Option<InFlight>,
    /// Whether a large message was left out of the last request because the share group reports took up too
    /// much space. If so, the next request carries no reports.
    messages_deferred: bool,
    pub(super) retry_at: Option<Instant>,
    pub(super) received: Received,
}

/// The latest sequence numbers received from a peer, used to discard duplicates.
#[derive(Debug, Clone, Default)]
pub(super) struct Received {
    /// The peer's latest epoch. Its sequence numbers restart with each epoch.
    pub(super) epoch: u64,
    pub(super) request: u64,
    /// The sequence number of the last batch of messages received from the peer. `refused` lists the messages
    /// of that batch that no group member on this node could accept.
    pub(super) batch: u64,
    pub(super) refused: Vec<u32>,
}

/// The share groups whose status was sent to the peer in a request that has not been answered yet.
#[derive(Debug)]
struct InFlight {
    groups: Vec<Filter>,
    is_all: bool,
}

/// The header fields and the groups to report in the next request to a peer.
#[derive(Debug)]
pub(super) struct RequestPlan {
    pub(super) request: u64,
    pub(super) is_reset: bool,
    pub(super) is_all: bool,
    pub(super) groups: Vec<Filter>,
    pub(super) batch: u64,
}

/// The changes that result from a peer's response: which share groups it now knows, and which messages it
/// accepted or returned.
#[derive(Debug, Default)]
pub(super) struct ResponseOutcome {
    /// The share groups that the peer has confirmed it knows of.
    pub(super) known: Vec<Filter>,
    /// The messages that were accepted by the peer's subscribers in the shared subscriptions.
    pub(super) accepted: Vec<Assignment>,
    /// The messages that must be reassigned, in their original order.
    pub(super) returned: Vec<Assignment>,
}

impl Peer {
    pub(super) fn new(boot: Boot, epoch: u64, groups: SortedSet<Filter>, received: Received) -> Self {
        Self {
            boot,
            epoch,
            is_live: false,
            is_supported: true,
            has_reported_some: false,
            has_reported_all: false,
            has_begun: false,
            has_all: false,
            unreported: groups,
            queued: VecDeque::new(),
            unacked: Vec::new(),
            bytes: 0,
            batch: 0,
            requests_sent: 0,
            in_flight: None,
            messages_deferred: false,
            retry_at: None,
            received,
        }
    }

    /// Returns whether the peer is alive and supports share groups.
    pub(super) fn can_receive(&self) -> bool {
        self.is_live && self.is_supported
    }

    /// Returns whether more messages can be assigned to the peer.
    pub(super) fn has_capacity(&self) -> bool {
        self.can_receive() && self.bytes < ASSIGNED_BYTES_MAX
    }

    /// Returns whether no messages are queued for or in flight to the peer.
    pub(super) fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.unacked.is_empty()
    }

    /// Schedules a status report of `group` for the next request to the peer.
    pub(super) fn schedule_report(&mut self, group: &Filter) {
        self.unreported.insert(group.clone());
    }

    /// Returns whether the peer has acknowledged the first part of this node's list of shared subscription
    /// groups.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Starts over with reporting this node's share groups, `groups`, to the peer. This is needed when the
    /// peer has lost its state about this node.
    pub(super) fn restart_sync(&mut self, groups: SortedSet<Filter>) {
        (self.has_begun, self.has_all, self.unreported) = (false, false, groups);
    }

    pub(super) fn push(&mut self, assignment: Assignment) {
        self.bytes += assignment.message.bytes();
        self.queued.push_back(assignment);
    }

    /// Returns whether there is something to send to the peer and a request can be sent now. `needs_groups`
    /// is set if this node is waiting to learn the peer's groups.
    pub(super) fn is_due(&self, now: Now, needs_groups: bool) -> bool {
        let has_to_begin =
            !self.has_all && self.received.request > 0 || needs_groups && !self.has_reported_all;
        self.can_receive()
            && self.in_flight.is_none()
            && self.retry_at.is_none_or(|until| until <= now.at)
            && (!self.unreported.is_empty() || !self.is_idle() || has_to_begin && !self.has_all)
    }

    /// Prepares the next request and marks it as in flight. [`unacked`](Self::unacked) returns its messages.
    pub(super) fn start_request(&mut self) -> RequestPlan {
        let mut groups = Vec::new();
        if !self.messages_deferred {
            while groups.len() < REPORTS_MAX
                && let Some(group) = self.unreported.pop_first()
            {
                groups.push(group);
            }
        }
        if self.unacked.is_empty() {
            self.fill_batch(groups.is_empty());
        }
        self.messages_deferred = self.unacked.is_empty() && !self.queued.is_empty();
        let is_all = self.unreported.is_empty();
        self.requests_sent += 1;
        self.in_flight = Some(InFlight { groups: groups.clone(), is_all });
        RequestPlan {
            request: self.requests_sent,
            is_reset: !self.has_begun,
            is_all,
            groups,
            batch: self.batch,
        }
    }

    /// Moves queued messages into a new batch for the next request. `is_alone` means that the request carries
    /// no group status reports. In that case, the first message is included however large it is.
    fn fill_batch(&mut self, is_alone: bool) {
        let mut remaining = BATCH_BYTES_MAX;
        while self.unacked.len() < BATCH_MAX
            && let Some(next) = self.queued.front()
            && (next.message.bytes() <= remaining || is_alone && self.unacked.is_empty())
        {
            remaining = remaining.saturating_sub(next.message.bytes());
            let index = self.unacked.len() as u32;
            self.unacked.extend(self.queued.pop_front().map(|assignment| Assignment { index, ..assignment }));
        }
        self.batch += u64::from(!self.unacked.is_empty());
    }

    /// Returns the messages of the current batch, which the peer has not acknowledged yet.
    pub(super) fn unacked(&self) -> &[Assignment] {
        &self.unacked
    }

    /// Handles a failed request to the peer. Queues the share group reports that it carried to be sent again,
    /// and starts the retry backoff.
    pub(super) fn fail(&mut self, now: Now) {
        if let Some(in_flight) = self.in_flight.take() {
            self.unreported.extend(in_flight.groups);
            self.retry_at = Some(now.at + RETRY_BACKOFF);
        }
    }

    /// Handles the peer's response. `refused` lists the batch indexes of the messages that none of its
    /// members could accept.
    pub(super) fn handle_response(&mut self, refused: &[u32]) -> ResponseOutcome {
        let Some(InFlight { groups, is_all }) = self.in_flight.take() else {
            return ResponseOutcome::default();
        };
        self.retry_at = None;
        self.has_begun = true;
        self.has_all |= is_all;
        let unacked = mem::take(&mut self.unacked);
        let (mut returned, accepted): (Vec<Assignment>, Vec<Assignment>) =
            unacked.into_iter().partition(|queued| refused.contains(&queued.index));
        let full: SortedSet<Filter> = returned.iter().map(|queued| queued.group.clone()).collect();
        if !full.is_empty() {
            // Also take back the later messages of those groups, so that they do not overtake the refused
            // ones.
            let queued = mem::take(&mut self.queued).into_iter();
            let (later, queued): (Vec<Assignment>, Vec<Assignment>) =
                queued.partition(|it| full.contains(&it.group));
            self.queued = queued.into();
            returned.extend(later);
        }
        self.release(accepted.iter().chain(&returned));
        ResponseOutcome { known: groups, accepted, returned }
    }

    /// Removes and returns the messages that can be reassigned while the peer is unreachable. QoS 2 messages
    /// that the peer might have received stay assigned until it responds or leaves the cluster.
    pub(super) fn reclaim(&mut self) -> Vec<Assignment> {
        let unacked = mem::take(&mut self.unacked);
        let (kept, mut returned): (Vec<Assignment>, Vec<Assignment>) =
            unacked.into_iter().partition(|assignment| assignment.message.qos == Qos::ExactlyOnce);
        self.unacked = kept;
        returned.extend(mem::take(&mut self.queued));
        self.release(returned.iter());
        returned
    }

    /// Removes and returns the delivery receipts of the messages that remain assigned to this peer while it
    /// is unreachable. The publishers wait on these receipts, and can then stop waiting.
    pub(super) fn take_receipts(&mut self) -> Vec<Receipt> {
        self.unacked.iter_mut().filter_map(|assignment| assignment.receipt.take()).collect()
    }

    /// Removes and returns all assigned messages. Used when the peer has left the cluster or does not support
    /// share groups.
    pub(super) fn clear(&mut self) -> Vec<Assignment> {
        (self.in_flight, self.bytes) = (None, 0);
        self.unreported.clear();
        mem::take(&mut self.unacked).into_iter().chain(mem::take(&mut self.queued)).collect()
    }

    fn release<'a>(&mut self, messages: impl Iterator<Item = &'a Assignment>) {
        self.bytes -= messages.map(|assignment| assignment.message.bytes()).sum::<usize>();
    }

    /// Records a request's epoch and sequence number. Returns whether it is newer than all previous requests
    /// from the peer.
    pub(super) fn record_request(&mut self, epoch: u64, request: u64) -> bool {
        if epoch > self.received.epoch {
            self.received = Received { epoch, ..Received::default() };
        }
        let is_later = epoch == self.received.epoch && request > self.received.request;
        if is_later {
            self.received.request = request;
        }
        is_later
    }

    /// Returns when the retry backoff ends, if one is running.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.can_receive() && self.in_flight.is_none())
    }
}
