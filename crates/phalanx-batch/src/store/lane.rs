//! Sends the puts or the gets for one node in groups.
//!
//! Calls that arrive while messages are in flight share the next one. The number of messages in flight follows their
//! latency, so a slow link has a short queue. Calls fail when the node stops replying, however long they have waited.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use phalanx_base::{NodeId, Spawn};
use phalanx_jobs::items::CHUNK_BYTES;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::server::{Network, NoReply, Reply, Request, Response, send};

/// How long a node may take without any reply. Clients wait for 30 s, and should get the reason.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(25);

/// The limit on the calls in a message, and the capacity of the channel.
const CALLS_MAX: usize = 256;

/// The range of the number of messages in flight, and the latency above which it shrinks.
const WINDOW_MIN: usize = 2;
const WINDOW_MAX: usize = 32;
const LATENCY_MAX: Duration = Duration::from_secs(1);

/// How long a node that has refused a group gets single calls.
const OLD_NODE_INTERVAL: Duration = Duration::from_secs(60);

type Call = (Request, oneshot::Sender<Result<Response, NoReply>>);

/// The queue of a lane's task, which ends with the last clone.
#[derive(Clone)]
pub(super) struct Lane {
    calls: mpsc::Sender<Call>,
    next_reply: watch::Receiver<Instant>,
}

impl Lane {
    pub(super) fn start(node: NodeId, network: Arc<dyn Network>, spawn: &dyn Spawn) -> Self {
        let ((calls, queue), (sender, next_reply)) =
            (mpsc::channel(CALLS_MAX), watch::channel(Instant::now()));
        let driver = Driver {
            waiting: VecDeque::new(),
            window: WINDOW_MIN,
            chunk_bytes: 0,
            groups_from: Instant::now(),
            next_reply: sender,
        };
        spawn.spawn_bulk(Box::pin(driver.run(node, network, queue)));
        Self { calls, next_reply }
    }

    pub(super) async fn call(self, request: Request) -> Result<Response, NoReply> {
        let (sender, response) = oneshot::channel();
        drop(self.calls.send((request, sender)).await);
        response.await.unwrap_or_else(|_| Err(NoReply::silent()))
    }

    /// Returns whether the node still replies at its recent pace.
    pub(super) fn is_progressing(&self) -> bool {
        Instant::now() < *self.next_reply.borrow()
    }
}

struct Driver {
    waiting: VecDeque<Call>,
    window: usize,
    /// The mean size of the chunks in the last reply, which predicts that of the next ones.
    chunk_bytes: usize,
    groups_from: Instant,
    next_reply: watch::Sender<Instant>,
}

impl Driver {
    async fn run(mut self, node: NodeId, network: Arc<dyn Network>, mut queue: mpsc::Receiver<Call>) {
        let (mut in_flight, mut progress, mut new) = (FuturesUnordered::new(), Instant::now(), Vec::new());
        loop {
            if in_flight.is_empty() {
                progress = Instant::now();
            }
            while let Some(calls) = self.next_group(in_flight.len()) {
                let (response, sent) = (send(&*network, &node, &message(&calls)), Instant::now());
                in_flight.push(async move { (response.await, calls, sent.elapsed()) });
            }
            let is_busy = !in_flight.is_empty();
            tokio::select! {
                biased;
                Some((response, calls, latency)) = in_flight.next() => {
                    progress = Instant::now();
                    self.complete(calls, response, latency);
                }
                () = sleep_until(progress + STALL_TIMEOUT), if is_busy => {
                    (in_flight, self.waiting) = Default::default();
                    self.window = WINDOW_MIN;
                }
                count = queue.recv_many(&mut new, CALLS_MAX) => {
                    if count == 0 {
                        return;
                    }
                    // Abandoned puts must not pile up behind a slow node.
                    if self.waiting.len() + count > self.waiting.capacity() {
                        self.waiting.retain(|(_, caller)| !caller.is_closed());
                    }
                    self.waiting.extend(new.drain(..));
                }
            }
        }
    }

    fn next_group(&mut self, in_flight: usize) -> Option<Vec<Call>> {
        let (limit, mut bytes) = (if Instant::now() < self.groups_from { 1 } else { CALLS_MAX }, 0);
        let fits = |(request, _): &&Call| {
            let has_space = bytes < CHUNK_BYTES;
            bytes += match request {
                Request::Put(.., chunk) | Request::PutUnsynced(.., chunk) => chunk.len(),
                _ => self.chunk_bytes,
            };
            has_space
        };
        let count = self.waiting.iter().take(limit).take_while(fits).count();
        let window = if count == limit || bytes >= CHUNK_BYTES { self.window } else { WINDOW_MIN };
        (count > 0 && in_flight < window).then(|| self.waiting.drain(..count).collect())
    }

    fn complete(&mut self, calls: Vec<Call>, response: Result<Response, NoReply>, latency: Duration) {
        self.waiting.retain(|(_, caller)| !caller.is_closed());
        if response.is_ok() {
            self.next_reply.send_replace(Instant::now() + 2 * latency);
        }
        self.window = match latency {
            _ if latency > LATENCY_MAX => WINDOW_MIN.max(self.window / 2),
            _ => WINDOW_MAX.min(self.window + usize::from(!self.waiting.is_empty())),
        };
        let responses = match response {
            Ok((Ok(Reply::Each(replies)), is_durable)) if !replies.is_empty() => {
                let replies = replies.into_iter().map(|it| it.map(|it| it.map_or(Reply::Done, Reply::Chunk)));
                replies.map(|reply| Ok((reply, is_durable))).collect()
            }
            Err(NoReply::Unsupported) if calls.len() > 1 => {
                self.groups_from = Instant::now() + OLD_NODE_INTERVAL;
                Vec::new()
            }
            response => vec![response; calls.len()],
        };
        let len = |it: &Result<Response, _>| {
            if let Ok((Ok(Reply::Chunk(chunk)), _)) = it { chunk.len() } else { 0 }
        };
        self.chunk_bytes = responses.iter().map(len).sum::<usize>() / responses.len().max(1);
        let mut calls = calls.into_iter();
        responses.into_iter().zip(&mut calls).for_each(|(response, (_, caller))| drop(caller.send(response)));
        calls.rev().for_each(|unanswered| self.waiting.push_front(unanswered));
    }
}

/// Returns one request for calls that are all puts, or all gets.
fn message(calls: &[Call]) -> Request {
    let (mut puts, mut gets) = (Vec::new(), Vec::new());
    for (request, _) in calls {
        match request.clone() {
            request if calls.len() == 1 => return request,
            Request::Put(holder, group, chunk) => puts.push((holder, group, chunk, true)),
            Request::PutUnsynced(holder, group, chunk) => puts.push((holder, group, chunk, false)),
            Request::Get(holder, hash) => gets.push((holder, hash)),
            _ => {}
        }
    }
    if gets.is_empty() { Request::Puts(puts) } else { Request::Gets(gets) }
}
