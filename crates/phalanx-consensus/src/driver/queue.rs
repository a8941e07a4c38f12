//! Sends a node's writes or reads to the leader. One batch is in flight, and the requests that arrive meanwhile
//! form the next.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_base::NodeId;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::shared::{Route, RouteFacts, Shared};
use crate::command::{Command, Outcome, Proposal};
use crate::error::StateError;
use crate::message::{Request, RequestError, Response};
use crate::network::{CHUNK_BYTES, REQUEST_TIMEOUT};
use crate::rules::group::GroupId;

/// How long a request waits for a leader. It outlasts an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);

/// The delay before a batch is sent again to the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The capacity of a queue. Further callers wait.
const WAITING_MAX: usize = 1_024;

/// A write, or a linearizable read.
pub(crate) struct Waiting {
    /// `None` for a read.
    pub(crate) command: Option<Command>,
    pub(crate) since: Instant,
    pub(crate) reply: oneshot::Sender<Result<Confirmed, StateError>>,
}

/// The leader's confirmation of a request.
#[derive(Default)]
pub(crate) struct Confirmed {
    /// The log index that the local replica must reach, or `None` if the cluster has no state.
    pub(crate) index: Option<(GroupId, u64)>,
    pub(crate) outcome: Option<Outcome>,
}

/// The task that serves one queue. A queue has only writes, or only reads.
pub(super) struct Queue {
    shared: Arc<Shared>,
    waiting: mpsc::Receiver<Waiting>,
    route: watch::Receiver<Route>,
    client: u64,
    sequence: u64,
}

/// The first attempt of a batch that may have reached a leader.
#[derive(Clone, Copy)]
struct InDoubt {
    since: Instant,
    group: GroupId,
    was_local: bool,
}

impl InDoubt {
    /// Returns whether a retry would still apply at most once. Another group has no record of the attempt, unless
    /// it has taken over from a leader other than this node. In a merge, this node imports its own writes.
    fn allows_retry(self, route: &RouteFacts) -> bool {
        route.group == Some(self.group) || (route.parent == Some(self.group) && !self.was_local)
    }
}

impl Queue {
    pub(super) fn new(shared: Arc<Shared>) -> (mpsc::Sender<Waiting>, Self) {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        let (route, client) = (shared.route.clone(), shared.entropy.bits64());
        (sender, Self { shared, waiting, route, client, sequence: 0 })
    }

    pub(super) async fn run(mut self) {
        while let Some(first) = self.waiting.recv().await {
            let mut bytes = weight(&first);
            let mut batch = vec![first];
            while bytes < CHUNK_BYTES
                && let Ok(next) = self.waiting.try_recv()
            {
                bytes += weight(&next);
                batch.push(next);
            }
            self.sequence += 1;
            if let Err(error) = self.submit(&mut batch).await {
                batch.into_iter().for_each(|waiting| drop(waiting.reply.send(Err(error.clone()))));
            }
        }
    }

    /// Sends a batch until a leader confirms it. After an error, the unanswered requests remain in `batch`.
    async fn submit(&mut self, batch: &mut Vec<Waiting>) -> Result<(), StateError> {
        let (is_write, mut doubt) = (batch[0].command.is_some(), None::<InDoubt>);
        // The channel closes when the driver ends.
        while self.route.has_changed().is_ok() {
            let route = self.route.borrow_and_update().facts.clone();
            match (&route.leader, route.group, doubt) {
                _ if route.is_blocked => {}
                (Some(_), _, Some(doubt)) if !doubt.allows_retry(&route) => return Err(StateError::Unknown),
                (Some(leader), Some(group), _) => {
                    let attempt =
                        InDoubt { since: Instant::now(), group, was_local: *leader == self.shared.client.me };
                    match self.attempt(leader, group, batch).await {
                        Ok(Response::Committed { index, outcomes }) => {
                            return confirm(batch, (group, index), outcomes);
                        }
                        Ok(Response::Refused) | Err(RequestError::NotSent | RequestError::Unsupported) => {}
                        _ => doubt = doubt.or(is_write.then_some(attempt)),
                    }
                }
                (_, _, None) if route.is_empty && !is_write => {
                    batch.drain(..).for_each(|read| drop(read.reply.send(Ok(Confirmed::default()))));
                }
                _ if route.is_empty && !self.shared.wants_group.swap(true, Ordering::Relaxed) => {
                    self.shared.wake.notify_one();
                }
                _ => {}
            }
            self.expire(batch, doubt)?;
            if batch.is_empty() {
                return Ok(());
            }
            let _ = timeout(RETRY_DELAY, self.route.wait_for(|now| now.facts != route)).await;
        }
        Err(doubt.map_or(StateError::Stopped, |_| StateError::Unknown))
    }

    /// Sends the batch once, and waits for the response for as long as `leader` leads.
    async fn attempt(
        &self,
        leader: &NodeId,
        group: GroupId,
        batch: &[Waiting],
    ) -> Result<Response, RequestError> {
        let commands: Vec<Command> = batch.iter().filter_map(|waiting| waiting.command.clone()).collect();
        let request = match commands.is_empty() {
            true => Request::ReadIndex { group },
            false => {
                let proposal = Proposal { client: self.client, sequence: self.sequence, commands };
                Request::Propose { group, proposal }
            }
        };
        self.shared.requested_at.send_replace(Some(Instant::now()));
        let mut route = self.route.clone();
        let is_replaced =
            |route: &Route| route.facts.leader.as_ref() != Some(leader) || route.facts.group != Some(group);
        tokio::select! {
            biased;
            response = self.shared.request(leader, request) => response,
            _ = route.wait_for(is_replaced) => Err(RequestError::Lost),
        }
    }

    /// Fails the requests that have waited too long.
    fn expire(&self, batch: &mut Vec<Waiting>, doubt: Option<InDoubt>) -> Result<(), StateError> {
        let (route, now) = (self.route.borrow().facts.clone(), Instant::now());
        let quorum_timeout = self.shared.scaled(QUORUM_TIMEOUT);
        if let Some(doubt) = doubt {
            // A leader with a quorum is only slow, and is worth a longer wait.
            let limit =
                if route.leader.is_some() && !route.is_blocked { REQUEST_TIMEOUT } else { quorum_timeout };
            return if now < doubt.since + limit { Ok(()) } else { Err(StateError::Unknown) };
        }
        if let Some(error) = route.storage_error {
            return Err(StateError::Storage(error));
        }
        for expired in batch.extract_if(.., |waiting| now >= waiting.since + quorum_timeout) {
            let _ = expired.reply.send(Err(self.shared.status.borrow().no_quorum()));
        }
        Ok(())
    }
}

fn weight(waiting: &Waiting) -> usize {
    match &waiting.command {
        Some(Command::Transaction(transaction)) => transaction.weight(),
        Some(Command::Import(_) | Command::Restore(_)) => CHUNK_BYTES,
        _ => 1,
    }
}

fn confirm(
    batch: &mut Vec<Waiting>,
    index: (GroupId, u64),
    outcomes: Vec<Outcome>,
) -> Result<(), StateError> {
    if batch[0].command.is_some() && outcomes.len() != batch.len() {
        return Err(StateError::Unknown);
    }
    let mut outcomes = outcomes.into_iter();
    for waiting in batch.drain(..) {
        // The caller may have stopped waiting.
        let _ = waiting.reply.send(Ok(Confirmed { index: Some(index), outcome: outcomes.next() }));
    }
    Ok(())
}
