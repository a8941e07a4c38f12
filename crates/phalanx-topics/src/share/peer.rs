//! The share group state for one peer: the groups to report to it, and the messages assigned to its members.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::Boot;

use crate::exchange::Receipt;
use crate::filter::Filter;
use crate::message::{Message, Qos};
use crate::now::Now;

/// The maximum number of bytes assigned to one peer. Further messages wait in their group's queue.
const BOUND_BYTES_MAX: usize = 4 << 20;

/// The maximum number of group reports in one request. With the longest names, they take half a megabyte.
const NEWS_MAX: usize = 512;

/// The maximum number of messages in one request, so that the response has space to report on each message's
/// group.
const BATCH_MAX: usize = 512;

/// The maximum total size of the messages in one request, unless a single message is larger.
const BATCH_BYTES_MAX: usize = 400 << 10;

/// The delay before retrying after a failed request.
const REST: Duration = Duration::from_millis(250);

/// A message that is assigned to a group's members on another node.
#[derive(Debug)]
pub(super) struct Bound {
    /// The message's index in its batch, set when it is added to one.
    pub(super) at: u32,
    pub(super) group: Filter,
    pub(super) message: Arc<Message>,
    /// The publisher's receipt, if the publisher waits for the acknowledgement.
    pub(super) receipt: Option<Receipt>,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) boot: Boot,
    /// The epoch of this node's requests to the peer. A peer that is added again gets a higher one.
    pub(super) meeting: u64,
    pub(super) is_live: bool,
    /// Whether the peer supports share groups. Versions before 0.1.5 do not.
    pub(super) is_able: bool,
    /// Whether the peer has started to report its groups since it was added. `has_reported_all` is set once
    /// it has finished.
    pub(super) has_told_some: bool,
    pub(super) has_told: bool,
    /// Whether the peer has acknowledged the start of this node's group list. `has_all` is set once it has
    /// the full list.
    has_begun: bool,
    has_all: bool,
    /// The groups whose status must be reported to the peer.
    news: BTreeSet<Filter>,
    bound: VecDeque<Bound>,
    /// The messages of the current batch, kept until the peer responds.
    given: Vec<Bound>,
    /// The total size of the messages in `queued` and `unacked`.
    bytes: usize,
    batch: u64,
    questions: u64,
    under_way: Option<UnderWay>,
    /// Whether a large message did not fit beside the last request's reports. If so, the next request carries
    /// no reports.
    is_crowded: bool,
    pub(super) rests_until: Option<Instant>,
    pub(super) heard: Heard,
}

/// The latest sequence numbers received from a peer, used to discard duplicates.
#[derive(Debug, Clone, Default)]
pub(super) struct Heard {
    /// The peer's latest epoch. Its sequence numbers restart with each epoch.
    pub(super) meeting: u64,
    pub(super) question: u64,
    /// The number of the peer's last batch. `refused` lists the messages of that batch that no local member
    /// could accept.
    pub(super) batch: u64,
    pub(super) refused: Vec<u32>,
}

/// The group reports in a request that is awaiting its response.
#[derive(Debug)]
struct UnderWay {
    groups: Vec<Filter>,
    is_all: bool,
}

/// The header fields and the groups to report in the next request to a peer.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) question: u64,
    pub(super) begins: bool,
    pub(super) is_all: bool,
    pub(super) groups: Vec<Filter>,
    pub(super) batch: u64,
}

/// The effects of a peer's response.
#[derive(Debug, Default)]
pub(super) struct Answered {
    /// The groups whose reports the peer has acknowledged.
    pub(super) known: Vec<Filter>,
    /// The messages that the peer's members accepted.
    pub(super) taken: Vec<Bound>,
    /// The messages that must be reassigned, in their original order.
    pub(super) back: Vec<Bound>,
}

impl Peer {
    pub(super) fn new(boot: Boot, meeting: u64, groups: BTreeSet<Filter>, heard: Heard) -> Self {
        Self {
            boot,
            meeting,
            is_live: false,
            is_able: true,
            has_told_some: false,
            has_told: false,
            has_begun: false,
            has_all: false,
            news: groups,
            bound: VecDeque::new(),
            given: Vec::new(),
            bytes: 0,
            batch: 0,
            questions: 0,
            under_way: None,
            is_crowded: false,
            rests_until: None,
            heard,
        }
    }

    /// Returns whether the peer is alive and supports share groups.
    pub(super) fn takes(&self) -> bool {
        self.is_live && self.is_able
    }

    /// Returns whether more messages can be assigned to the peer.
    pub(super) fn has_room(&self) -> bool {
        self.takes() && self.bytes < BOUND_BYTES_MAX
    }

    /// Returns whether no messages are queued for or in flight to the peer.
    pub(super) fn is_idle(&self) -> bool {
        self.bound.is_empty() && self.given.is_empty()
    }

    /// Schedules a status report of `group` for the next request to the peer.
    pub(super) fn tell(&mut self, group: &Filter) {
        self.news.insert(group.clone());
    }

    /// Returns whether the peer has acknowledged the start of this node's group list.
    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Restarts the group list with `groups`, because the peer has lost its state for this node.
    pub(super) fn begin_anew(&mut self, groups: BTreeSet<Filter>) {
        (self.has_begun, self.has_all, self.news) = (false, false, groups);
    }

    pub(super) fn push(&mut self, bound: Bound) {
        self.bytes += bound.message.bytes();
        self.bound.push_back(bound);
    }

    /// Returns whether there is something to send to the peer and a request can be sent now. `needs_groups`
    /// is set if this node is waiting to learn the peer's groups.
    pub(super) fn is_due(&self, now: Now, is_curious: bool) -> bool {
        let has_to_begin = !self.has_all && self.heard.question > 0 || is_curious && !self.has_told;
        self.takes()
            && self.under_way.is_none()
            && self.rests_until.is_none_or(|until| until <= now.at)
            && (!self.news.is_empty() || !self.is_idle() || has_to_begin && !self.has_all)
    }

    /// Prepares the next request and marks it as in flight. [`unacked`](Self::unacked) returns its messages.
    pub(super) fn ask(&mut self) -> Asked {
        let mut groups = Vec::new();
        if !self.is_crowded {
            while groups.len() < NEWS_MAX
                && let Some(group) = self.news.pop_first()
            {
                groups.push(group);
            }
        }
        if self.given.is_empty() {
            self.fill_batch(groups.is_empty());
        }
        self.is_crowded = self.given.is_empty() && !self.bound.is_empty();
        let is_all = self.news.is_empty();
        self.questions += 1;
        self.under_way = Some(UnderWay { groups: groups.clone(), is_all });
        Asked { question: self.questions, begins: !self.has_begun, is_all, groups, batch: self.batch }
    }

    /// Moves queued messages into a new batch. If the request has no reports (`is_alone`), the first message
    /// is included whatever its size.
    fn fill_batch(&mut self, is_alone: bool) {
        let mut room = BATCH_BYTES_MAX;
        while self.given.len() < BATCH_MAX
            && let Some(next) = self.bound.front()
            && (next.message.bytes() <= room || is_alone && self.given.is_empty())
        {
            room = room.saturating_sub(next.message.bytes());
            let at = self.given.len() as u32;
            self.given.extend(self.bound.pop_front().map(|bound| Bound { at, ..bound }));
        }
        self.batch += u64::from(!self.given.is_empty());
    }

    /// Returns the messages of the current batch, which the peer has not acknowledged yet.
    pub(super) fn given(&self) -> &[Bound] {
        &self.given
    }

    /// Handles a failed request: schedules its reports again and starts the retry backoff.
    pub(super) fn fail(&mut self, now: Now) {
        if let Some(under_way) = self.under_way.take() {
            self.news.extend(under_way.groups);
            self.rests_until = Some(now.at + REST);
        }
    }

    /// Handles the peer's response. `refused` lists the batch indexes of the messages that none of its
    /// members could accept.
    pub(super) fn answer(&mut self, refused: &[u32]) -> Answered {
        let Some(UnderWay { groups, is_all }) = self.under_way.take() else { return Answered::default() };
        self.rests_until = None;
        self.has_begun = true;
        self.has_all |= is_all;
        let given = mem::take(&mut self.given);
        let (mut back, taken): (Vec<Bound>, Vec<Bound>) =
            given.into_iter().partition(|bound| refused.contains(&bound.at));
        let full: BTreeSet<Filter> = back.iter().map(|bound| bound.group.clone()).collect();
        if !full.is_empty() {
            // Also take back the later messages of those groups, so that they do not overtake the refused
            // ones.
            let bound = mem::take(&mut self.bound).into_iter();
            let (later, bound): (Vec<Bound>, Vec<Bound>) = bound.partition(|it| full.contains(&it.group));
            self.bound = bound.into();
            back.extend(later);
        }
        self.release(taken.iter().chain(&back));
        Answered { known: groups, taken, back }
    }

    /// Returns the messages that can be reassigned while the peer is unreachable. QoS 2 messages that it may
    /// have received stay until it responds or leaves the cluster.
    pub(super) fn let_go(&mut self) -> Vec<Bound> {
        let given = mem::take(&mut self.given);
        let (kept, mut back): (Vec<Bound>, Vec<Bound>) =
            given.into_iter().partition(|bound| bound.message.qos == Qos::ExactlyOnce);
        self.given = kept;
        back.extend(mem::take(&mut self.bound));
        self.release(back.iter());
        back
    }

    /// Takes the receipts of the messages that stay assigned to an unreachable peer, so that their publishers
    /// stop waiting.
    pub(super) fn take_receipts(&mut self) -> Vec<Receipt> {
        self.given.iter_mut().filter_map(|bound| bound.receipt.take()).collect()
    }

    /// Removes and returns all assigned messages. Used when the peer has left the cluster or does not support
    /// share groups.
    pub(super) fn clear(&mut self) -> Vec<Bound> {
        (self.under_way, self.bytes) = (None, 0);
        self.news.clear();
        mem::take(&mut self.given).into_iter().chain(mem::take(&mut self.bound)).collect()
    }

    fn release<'a>(&mut self, messages: impl Iterator<Item = &'a Bound>) {
        self.bytes -= messages.map(|bound| bound.message.bytes()).sum::<usize>();
    }

    /// Records a request's epoch and sequence number. Returns whether it is newer than all previous requests
    /// from the peer.
    pub(super) fn hears(&mut self, meeting: u64, question: u64) -> bool {
        if meeting > self.heard.meeting {
            self.heard = Heard { meeting, ..Heard::default() };
        }
        let is_later = meeting == self.heard.meeting && question > self.heard.question;
        if is_later {
            self.heard.question = question;
        }
        is_later
    }

    /// Returns when the retry backoff ends, if one is running.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.rests_until.filter(|_| self.takes() && self.under_way.is_none())
    }
}
