//! A control node's table of the sockets at which other nodes may be, and the schedule for dialling them.
//! Does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap, SortedSet};
use phalanx_jobs::LOST_PROXY_KEPT;
use phalanx_transport::DialError;
use tokio::time::Instant;

use crate::peering::connectivity::reason;
use crate::peering::control_side::LostWorker;
use crate::peering::dial_target::DialTarget;
use crate::peering::discovery::SocketView;

/// The initial backoff between dials of one socket. It grows up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long a worker whose link was cut gets to reconnect before it is dialled.
const WORKER_DIAL_DELAY: Duration = Duration::from_secs(2);

/// The size of the socket table above which the addresses of disconnected workers are no longer added. It is
/// far more than the number of control nodes in a cluster.
const SOCKETS_MAX: usize = 4_096;

/// Once the table has more entries than this, socket addresses found by discovery are no longer added. The
/// limit is several times the number of addresses that discovery can list at once.
const DISCOVERED_MAX: usize = 8_192;

/// How long a socket is still dialled after discovery stops listing it.
const UNLISTED_TTL: Duration = Duration::from_secs(600);

/// The maximum number of concurrent dials.
pub(super) const DIALS_MAX: usize = 32;

/// The maximum number of sockets in a discovery view.
const SHOWN_MAX: usize = 512;

/// The dial state of one socket.
struct Socket {
    /// The node that last responded at this socket, or is expected there.
    node: Option<NodeId>,
    backoff: Duration,
    due_at: Instant,
    dialling: bool,
    /// When to stop dialling this socket, or `None` for never.
    until: Option<Instant>,
    /// Whether a control node is known to be at this socket address, either from the roster or from an
    /// earlier link.
    is_member: bool,
    /// Whether this is the socket of a lost worker.
    is_worker: bool,
    /// The reason why the last dial failed, if it did.
    error: Option<String>,
}

/// The sockets at which other nodes may be, with their dial state.
#[derive(Default)]
pub(super) struct Sockets(SortedMap<DialTarget, Socket>);

/// The expected node and the last dial error of a socket.
pub(super) struct DialStatus<'a> {
    /// The node that last responded at this socket address, or that is expected to be there.
    pub(super) node: Option<&'a NodeId>,
    /// The reason why the last dial failed, if it did.
    pub(super) error: Option<&'a str>,
}

impl Sockets {
    /// Applies the current list from discovery. Sockets that are no longer listed expire after
    /// [`UNLISTED_TTL`].
    pub(super) fn handle_listed(&mut self, now: Instant, listed: &[DialTarget]) {
        let present: SortedSet<&DialTarget> = listed.iter().collect();
        for (target, known) in &mut self.0 {
            if known.until.is_none() && !known.is_member && !present.contains(target) {
                known.until = Some(now + UNLISTED_TTL);
            }
        }
        for target in listed {
            if self.0.len() < DISCOVERED_MAX || self.0.contains_key(target) {
                self.learn(now, *target).until = None;
            }
        }
    }

    /// Marks every socket as not belonging to a cluster member. The members' sockets are then marked again
    /// from the roster.
    pub(super) fn forget_members(&mut self) {
        for known in self.0.values_mut() {
            known.is_member = false;
        }
    }

    pub(super) fn learn_member(&mut self, now: Instant, target: DialTarget, node: &NodeId) {
        let known = self.learn(now, target);
        known.node = Some(node.clone());
        (known.is_member, known.is_worker) = (true, false);
        known.until = None;
    }

    fn learn(&mut self, now: Instant, target: DialTarget) -> &mut Socket {
        self.0.entry(target).or_insert_with(|| Socket {
            node: None,
            backoff: BACKOFF_MIN,
            due_at: now,
            dialling: false,
            until: None,
            is_member: false,
            is_worker: false,
            error: None,
        })
    }

    /// Schedules attempts to dial a worker whose link was cut. The worker usually reconnects first, so these
    /// attempts matter only if the worker cannot reach this node.
    pub(super) fn handle_lost_worker(&mut self, now: Instant, lost: LostWorker) {
        if self.0.len() < SOCKETS_MAX {
            self.0.entry(lost.socket.into()).or_insert(Socket {
                node: Some(lost.node),
                backoff: BACKOFF_MIN,
                due_at: now + WORKER_DIAL_DELAY,
                dialling: false,
                until: Some(now + LOST_PROXY_KEPT),
                is_member: false,
                is_worker: true,
                error: None,
            });
        }
    }

    /// Returns up to `capacity` sockets to dial now, and marks them as being dialled. Skips nodes that need
    /// no dial or are already being dialled.
    pub(super) fn due(
        &mut self,
        now: Instant,
        capacity: usize,
        me: &NodeId,
        needs_no_dial: impl Fn(&NodeId) -> bool,
    ) -> Vec<DialTarget> {
        self.0.retain(|_, known| known.dialling || known.until.is_none_or(|until| now < until));
        let in_flight = || self.0.values().filter(|known| known.dialling);
        let mut busy: BTreeSet<NodeId> = in_flight().filter_map(|known| known.node.clone()).collect();
        busy.insert(me.clone());
        let workers = in_flight().filter(|known| known.is_worker).count();
        let mut worker_slots = (DIALS_MAX / 2).saturating_sub(workers);
        let mut waiting: Vec<(&DialTarget, &mut Socket)> =
            self.0.iter_mut().filter(|(_, known)| !known.dialling && known.due_at <= now).collect();
        // Dial the longest-waiting address first, so that a node's dead addresses cannot starve its good one.
        // Dial control nodes before lost workers, so that a large number of lost workers cannot keep the
        // control nodes from reconnecting.
        waiting.shared_sort_by_key(|(_, known)| (known.is_worker, known.due_at));
        let mut due = Vec::new();
        for (target, known) in waiting {
            let is_skipped =
                known.node.as_ref().is_some_and(|node| busy.contains(node) || needs_no_dial(node));
            let has_capacity = due.len() < capacity && (!known.is_worker || worker_slots > 0);
            if has_capacity && !is_skipped {
                worker_slots -= usize::from(known.is_worker);
                known.dialling = true;
                busy.extend(known.node.clone());
                due.push(*target);
            }
        }
        due
    }

    /// Records the result of a dial. Returns whether the dial failed with an error that differs from the
    /// previous dial's error. Returns `None` if the socket is no longer in the table.
    pub(super) fn handle_dialled(
        &mut self,
        now: Instant,
        target: DialTarget,
        result: &Result<NodeId, DialError>,
        me: &NodeId,
    ) -> Option<bool> {
        let known = self.0.get_mut(&target)?;
        known.dialling = false;
        let mut is_new = false;
        match result {
            // A socket with an expiry, such as a lost worker's, is not dialled again after a success.
            Ok(_) if known.until.is_some() => known.until = Some(now),
            Ok(node) => {
                known.node = Some(node.clone());
                known.backoff = BACKOFF_MIN;
                known.error = None;
            }
            Err(DialError::Myself) => known.node = Some(me.clone()),
            Err(error) => {
                let why = Some(reason(error));
                is_new = known.error != why;
                known.error = why;
                known.backoff = (known.backoff * 2).min(BACKOFF_MAX);
            }
        }
        known.due_at = now + known.backoff;
        Some(is_new)
    }

    /// Returns the socket addresses at which a control node is expected, each with its dial status. These are
    /// the addresses of known members and those in `listed`, which discovery found.
    pub(super) fn expected(
        &self,
        listed: &SortedSet<DialTarget>,
    ) -> impl Iterator<Item = (&DialTarget, DialStatus<'_>)> {
        let expected =
            self.0.iter().filter(move |(target, known)| known.is_member || listed.contains(target));
        expected.map(|(target, known)| {
            (target, DialStatus { node: known.node.as_ref(), error: known.error.as_deref() })
        })
    }

    /// Returns the known socket addresses for display. Temporary entries, which have an expiry time, are
    /// omitted.
    pub(super) fn shown(&self) -> Vec<SocketView> {
        let shown = self.0.iter().filter(|(_, known)| known.until.is_none()).take(SHOWN_MAX);
        let view = |(target, known): (&DialTarget, &Socket)| SocketView {
            socket: target.socket,
            node: known.node.clone(),
            error: known.error.clone(),
        };
        shown.map(view).collect()
    }
}
