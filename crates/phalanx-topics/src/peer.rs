//! The sync state for one other control node: what remains to be sent, and what has been received.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::{Boot, planted};

use crate::announcing::{Known, Piece, RouteLog};
use crate::exchange::{Answer, Receipt};
use crate::now::Now;
use crate::outbox::Outbox;
use crate::routes::PeerIndex;
use crate::subscriptions::Subscriptions;
use crate::wire::{self, RoutesTold, Sent, Telling};

/// The maximum size of a request in bytes, unless a single message is larger. A call holds one megabyte.
const QUESTION_BYTES_MAX: usize = 960 << 10;

/// The maximum number of retained-message updates queued for a peer. The peer requests dropped updates again
/// later.
const RETAINED_MAX: usize = 8;

/// The delay before retrying after a failed request.
const REST: Duration = Duration::from_millis(250);

/// How often the route checksum is verified with a peer that has been sent routes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) boot: Boot,
    pub(crate) index: PeerIndex,
    /// The epoch of this node's requests to the peer. A peer that is added again gets a higher one.
    meeting: u64,
    pub(crate) is_live: bool,
    /// Whether the peer supports topics. Versions before 0.1.4 do not.
    pub(crate) is_able: bool,
    pub(crate) outbox: Outbox,
    retained: VecDeque<Bytes>,
    known: Known,
    under_way: Option<UnderWay>,
    /// Whether the last request had no space for a queued message. If so, the next request carries only
    /// messages.
    was_crowded: bool,
    rests_until: Option<Instant>,
    /// When the route checksum is next verified, or `None` if the peer has never been sent routes.
    check_at: Option<Instant>,
    /// The number of requests sent to the peer.
    questions: u64,
    pub(crate) heard: Heard,
}

/// The latest sequence numbers received from a peer, used to discard duplicates.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Heard {
    /// The peer's latest epoch. Its sequence numbers restart with each epoch.
    meeting: u64,
    question: u64,
    /// The sequence number of the last message received from the peer.
    message: u64,
}

/// A request that is awaiting its response.
#[derive(Debug)]
struct UnderWay {
    /// The peer's sync state once it has acknowledged the request.
    then: Known,
    /// Whether the request carries a route update.
    has_routes: bool,
    /// The number of retained-message updates in the request.
    retained: usize,
}

impl Peer {
    pub(crate) fn new(boot: Boot, index: PeerIndex, meeting: u64) -> Self {
        Self {
            boot,
            index,
            meeting,
            is_live: false,
            is_able: true,
            outbox: Outbox::default(),
            retained: VecDeque::new(),
            known: Known::Nothing,
            under_way: None,
            was_crowded: false,
            rests_until: None,
            check_at: None,
            questions: 0,
            heard: Heard::default(),
        }
    }

    /// Returns whether the peer is alive and supports topics.
    pub(crate) fn takes(&self) -> bool {
        self.is_live && self.is_able
    }

    /// Returns whether the peer has ever sent a request. If not, it has no known subscribers.
    pub(crate) fn has_spoken(&self) -> bool {
        self.heard.meeting > 0
    }

    /// Returns the position in this node's route log up to which the peer is in sync.
    pub(crate) fn knows_until(&self) -> Option<u64> {
        self.known.until()
    }

    /// Records a request's epoch and sequence number. Returns whether it is newer than all previous requests
    /// from the peer.
    pub(crate) fn hears(&mut self, meeting: u64, question: u64) -> bool {
        if meeting > self.heard.meeting {
            self.heard = Heard { meeting, ..Heard::default() };
        }
        let is_later = meeting == self.heard.meeting && question > self.heard.question;
        self.heard.question = self.heard.question.max(if is_later { question } else { 0 });
        is_later
    }

    /// Records a message's sequence number. Returns `false` for a duplicate.
    pub(crate) fn takes_number(&mut self, number: u64) -> bool {
        let is_new = number > self.heard.message || planted!("repeats-unknown");
        self.heard.message = self.heard.message.max(number);
        is_new
    }

    /// Returns the sequence number of the last message received from the peer.
    pub(crate) fn taken(&self) -> u64 {
        self.heard.message
    }

    /// Queues a retained-message update for the peer, or drops it if the queue is full. The replication
    /// protocol tolerates the loss.
    pub(crate) fn push_retained(&mut self, message: Bytes) {
        if self.retained.len() < RETAINED_MAX {
            self.retained.push_back(message);
        }
    }

    /// Returns whether there is something to send to the peer and a request can be sent now.
    fn is_due(&self, now: Now, log: &RouteLog) -> bool {
        self.takes()
            && self.under_way.is_none()
            && self.rests_until.is_none()
            && (!self.outbox.is_empty()
                || !self.retained.is_empty()
                || self.lacks_routes(log)
                || self.check_at.is_some_and(|at| at <= now.at))
    }

    /// Returns whether the peer needs a route update. A node that has never had a route announces that only
    /// to peers that have contacted it, because they forward every message until they know.
    fn lacks_routes(&self, log: &RouteLog) -> bool {
        let has_use = log.end() > 0 || self.check_at.is_some() || self.heard.meeting > 0;
        has_use && self.known.until() != Some(log.end())
    }

    /// Encodes the next request to the peer, if one is due.
    pub(crate) fn next(
        &mut self,
        now: Now,
        me: &Boot,
        log: &RouteLog,
        subscriptions: &Subscriptions,
    ) -> Option<Bytes> {
        // Clear an expired backoff, or `poll_timeout` would keep returning a time in the past.
        self.rests_until = self.rests_until.filter(|until| *until > now.at);
        if !self.is_due(now, log) {
            return None;
        }
        let has_to_hear = self.lacks_routes(log) || self.check_at.is_some_and(|at| at <= now.at);
        let piece = (has_to_hear && !self.was_crowded).then(|| self.known.next(log, subscriptions));
        let then = piece.as_ref().map_or_else(|| self.known.clone(), |piece| piece.then.clone());
        let routes = piece.map(|piece| told(&piece, log, subscriptions));
        let mut room = QUESTION_BYTES_MAX;
        room -= routes.as_ref().map_or(0, |routes| routes.added.len() + routes.removed.len());
        let retained = self.retained.iter().map_while(|message| {
            room = room.checked_sub(message.len())?;
            Some(message.as_ref())
        });
        let retained: Vec<&[u8]> = if self.was_crowded { Vec::new() } else { retained.collect() };
        // The first message is sent whatever its size, unless the request also carries routes or retained
        // updates.
        let is_shared = room < QUESTION_BYTES_MAX;
        let (first, messages) = self.outbox.first(room, !is_shared);
        let messages: Vec<Sent<'_>> = messages.map(|message| Sent::new(now, message)).collect();
        self.was_crowded = messages.is_empty() && !self.outbox.is_empty();
        self.under_way = Some(UnderWay { then, has_routes: routes.is_some(), retained: retained.len() });
        self.questions += 1;
        Some(wire::encode(&Telling {
            from: me.clone(),
            to: self.boot.generation,
            meeting: self.meeting,
            question: self.questions,
            routes,
            retained,
            first,
            messages,
        }))
    }

    /// Handles the outcome of the in-flight request, and passes the receipts of acknowledged messages to
    /// `settle`.
    pub(crate) fn handle_answer(&mut self, now: Now, answer: &Answer, tell: impl FnMut(Receipt)) {
        let Some(UnderWay { then, has_routes, retained }) = self.under_way.take() else { return };
        let heard = match answer {
            Answer::NotSupported => {
                self.is_able = false;
                return self.outbox.clear(tell);
            }
            Answer::Reply(bytes) => wire::decode::<wire::Heard>(bytes),
            Answer::Failed => None,
        };
        // A different boot of the node has processed nothing. A membership update will report it soon.
        let Some(heard) = heard.filter(|heard| heard.is_known && heard.boot == self.boot.generation) else {
            self.rests_until = Some(now.at + REST);
            return;
        };
        self.rests_until = None;
        self.retained.drain(..retained);
        self.known = if heard.are_routes_right { then } else { Known::Nothing };
        if has_routes {
            self.check_at = Some(now.at + CHECK_INTERVAL);
        }
        self.outbox.taken(heard.taken, tell);
    }

    /// Returns when the next retry or route check is due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        if !self.takes() || self.under_way.is_some() {
            return None;
        }
        self.rests_until.or(self.check_at)
    }
}

fn told(piece: &Piece, log: &RouteLog, subscriptions: &Subscriptions) -> RoutesTold {
    RoutesTold {
        begins: piece.begins,
        is_part: piece.is_part || piece.then.until() != Some(log.end()),
        added: wire::pack(&piece.changes.added),
        removed: wire::pack(&piece.changes.removed),
        shapes: subscriptions.shapes(),
        sum: subscriptions.sum(),
    }
}
