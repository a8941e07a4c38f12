//! A call to any worker: its entry point into the cluster, and its retry loop. Each attempt finds the control
//! node that hosts the worker and passes the call to the worker's proxy there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::Stream as ChunkStream;
use futures_util::future::BoxFuture;
use phalanx_base::{Generation, NodeId, TraceParent};
use tokio::sync::mpsc::error::{SendError, TrySendError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{timeout, timeout_at};

use super::activity::is_awaited;
use super::control::ControlService;
use super::fetch::Fetch;
use super::gateway::Gateway;
use super::gateway_guard::{Authorizer, TaskUse, report_outcome};
use super::peers::{self, DEADLINE_GRACE, ExtendedForward};
use super::reply::Reply;
use super::{now, shard};
use crate::attempts::{Attempts, CallOptions, Next};
use crate::control::ProxyCall;
use crate::observer::TaskObservation;
use crate::outcome::{Outcome, Reason};
use crate::transfer::TransferError;
use crate::wire::{CallId, Forward, ForwardCancel, Receipt, TaskId, Verb};

/// A control node counts as losing its workers for this long after one of them got a new owner.
const DEPARTURE_RECENT: Duration = Duration::from_secs(2);

/// The route by which the calls of a worker handle enter the cluster: a local control node or a gateway.
#[derive(Clone)]
pub(super) enum EntryPoint {
    /// Calls enter at this control node.
    Control(ControlService),
    /// Calls enter at this control node on behalf of a user, whose guard authorizes each of them.
    Guarded(Arc<Guarded>),
    /// Calls enter through a gateway, because this process is not a control node.
    Gateway(Gateway),
    /// Wraps another entry point. Calls go through that entry point, and become part of the given trace.
    InTrace(Box<(TraceParent, EntryPoint)>),
}

pub(super) struct Guarded {
    pub(super) service: ControlService,
    pub(super) authorizer: Authorizer,
}

impl Guarded {
    /// Makes a call if the guard allows it. The future is boxed because the authorizer can make a call itself.
    fn call_in<'a>(
        &'a self,
        worker: &'a NodeId,
        verb: &'a Verb,
        bound: Option<Generation>,
        attempts: &'a mut Attempts,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move {
            let ended = match self.authorizer.begin(&self.service, worker, verb).await {
                Ok(ended) => ended,
                Err(reason) => {
                    let outcome = Outcome::NotExecuted(reason);
                    return CallResult { id: self.service.new_id(), generation: None, outcome };
                }
            };
            self.authorizer.add_user(verb, attempts);
            let mut result = self.service.call_in(worker, verb, bound, attempts).await;
            report_outcome(ended, &result.outcome);
            self.authorizer.redact(verb, &mut result.outcome);
            result
        })
    }

    async fn transfer<T>(
        &self,
        worker: &NodeId,
        task: &TaskId,
        how: TaskUse,
        transfer: impl Future<Output = Result<T, TransferError>>,
    ) -> Result<T, TransferError> {
        let ended = self.authorizer.begin_with(&self.service, worker, task, how).await;
        let ended = ended.map_err(TransferError::Refused)?;
        let result = transfer.await;
        ended(result.is_ok());
        result
    }
}

impl EntryPoint {
    /// Returns whether the entry point is disconnected and accepts no more calls.
    pub(super) fn is_lost(&self) -> bool {
        match self {
            Self::Control(_) | Self::Guarded(_) => false,
            Self::Gateway(gateway) => gateway.is_lost(),
            Self::InTrace(traced) => traced.1.is_lost(),
        }
    }

    /// Reports a step in the life of a task to the control node's observer, if this is a control node.
    pub(super) fn observe(&self, observation: TaskObservation<'_>) {
        match self {
            Self::Control(service) => service.0.observer.observe_task(observation),
            Self::InTrace(traced) => traced.1.observe(observation),
            Self::Guarded(_) | Self::Gateway(_) => {}
        }
    }

    pub(super) fn new_id(&self) -> CallId {
        match self {
            Self::Control(service) => service.new_id(),
            Self::Guarded(guarded) => guarded.service.new_id(),
            Self::Gateway(gateway) => gateway.new_id(),
            Self::InTrace(traced) => traced.1.new_id(),
        }
    }

    /// Returns the control node at which calls enter, unless that is in another process.
    pub(super) fn local_service(&self) -> Option<&ControlService> {
        match self {
            Self::Control(service) => Some(service),
            Self::Guarded(guarded) => Some(&guarded.service),
            Self::Gateway(_) => None,
            Self::InTrace(traced) => traced.1.local_service(),
        }
    }

    /// Returns this entry point with its calls assigned to `trace`.
    pub(super) fn in_trace(self, trace: TraceParent) -> Self {
        match self {
            Self::InTrace(traced) => Self::InTrace(Box::new((trace, traced.1))),
            entry_point => Self::InTrace(Box::new((trace, entry_point))),
        }
    }

    /// Makes a call. Dropping the future cancels it.
    pub(super) async fn call(
        &self,
        worker: &NodeId,
        verb: &Verb,
        bound: Option<Generation>,
        options: &CallOptions,
    ) -> CallResult {
        let mut attempts = Attempts::new(now(), options, bound.is_some());
        self.call_in(worker, verb, bound, &mut attempts).await
    }

    /// Makes a call with existing retry state, like [`ControlService::call_in`].
    pub(super) async fn call_in(
        &self,
        worker: &NodeId,
        verb: &Verb,
        bound: Option<Generation>,
        attempts: &mut Attempts,
    ) -> CallResult {
        match self {
            Self::Control(service) => service.call_in(worker, verb, bound, attempts).await,
            Self::Guarded(guarded) => guarded.call_in(worker, verb, bound, attempts).await,
            // Boxed to keep the future small for calls made directly on a control node.
            Self::Gateway(gateway) => {
                attempts.trace.begin(None, worker, verb);
                loop {
                    let result = Box::pin(gateway.call(worker, verb, bound, attempts)).await;
                    if !attempts.fall_back(&result.outcome) {
                        return result;
                    }
                }
            }
            Self::InTrace(traced) => {
                attempts.trace.set(traced.0);
                Box::pin(traced.1.call_in(worker, verb, bound, attempts)).await
            }
        }
    }

    /// Sends a transfer to a task, like [`ControlService::send`].
    pub(super) async fn send<E: std::fmt::Display>(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        options: &CallOptions,
        chunks: impl ChunkStream<Item = Result<Bytes, E>> + Send,
    ) -> Result<Receipt, TransferError> {
        match self {
            Self::Control(service) => service.send(worker, generation, task, options, chunks).await,
            Self::Guarded(guarded) => {
                let send = guarded.service.send(worker, generation, task, options, chunks);
                Box::pin(guarded.transfer(worker, task, TaskUse::Send, send)).await
            }
            // The gateway's control node applies its own retry timeout.
            Self::Gateway(gateway) => gateway.send(worker, generation, task, chunks).await,
            Self::InTrace(traced) => Box::pin(traced.1.send(worker, generation, task, options, chunks)).await,
        }
    }

    /// Fetches a transfer from a task, like [`ControlService::fetch`].
    pub(super) async fn fetch(
        &self,
        worker: &NodeId,
        generation: Generation,
        task: &TaskId,
        options: &CallOptions,
        note: Bytes,
    ) -> Result<Fetch, TransferError> {
        match self {
            Self::Control(service) => service.fetch(worker, generation, task, options, note).await,
            Self::Guarded(guarded) => {
                let fetch = guarded.service.fetch(worker, generation, task, options, note);
                Box::pin(guarded.transfer(worker, task, TaskUse::Fetch, fetch)).await
            }
            Self::Gateway(gateway) => gateway.fetch(worker, generation, task, note).await,
            Self::InTrace(traced) => Box::pin(traced.1.fetch(worker, generation, task, options, note)).await,
        }
    }
}

/// Returns whether `outcome` means that no control node hosts the worker.
fn is_absent(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::NotExecuted(Reason::NotConnected | Reason::NotFound))
}

/// A guard that cancels a call if its caller is dropped before the outcome arrives.
struct CancelOnDrop<'a> {
    service: &'a ControlService,
    owner: &'a NodeId,
    call: Option<(&'a NodeId, &'a CallId)>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let Some((worker, id)) = self.call.take() else { return };
        let worker = worker.clone();
        let id = id.clone();
        if *self.owner == self.service.0.boot.node {
            self.service.0.local.cancel(worker, id);
        } else {
            let cancel = peers::Input::Cancel(self.owner.clone(), ForwardCancel { worker, id });
            // If the inbox is full, the call ends at its deadline instead.
            let _ = self.service.0.peers.try_send(cancel);
        }
    }
}

/// Reserves a slot in a driver's inbox, which usually succeeds immediately. The error is the outcome for a
/// call that gets no slot by `until`.
async fn reserve_slot<T>(inbox: &mpsc::Sender<T>, until: Instant) -> Result<mpsc::Permit<'_, T>, Outcome> {
    // Build the outcome lazily, to keep it out of every call's future.
    let shutting_down = |_| Outcome::NotExecuted(Reason::ShuttingDown);
    match inbox.try_reserve() {
        Ok(permit) => Ok(permit),
        Err(TrySendError::Closed(())) => Err(shutting_down(SendError(()))),
        Err(TrySendError::Full(())) => {
            // Boxed because most calls never wait here.
            match Box::pin(timeout_at(until.into(), inbox.reserve())).await {
                Ok(permit) => permit.map_err(shutting_down),
                Err(_) => Err(Outcome::Unknown(Reason::DeadlineExceeded)),
            }
        }
    }
}

/// Converts a call into the message that forwards it to another control node.
fn forward(worker: &NodeId, call: ProxyCall) -> Forward {
    let ProxyCall { id, generation, deadline, verb } = call;
    let remaining_ms = crate::wire::remaining_ms(deadline.saturating_duration_since(now()));
    Forward { worker: worker.clone(), id, generation, remaining_ms, verb }
}

impl ControlService {
    /// Makes a call, continuing with the retry state in `attempts`. `bound` restricts the call to the worker
    /// process with that generation, as for a command to a task. Dropping the future cancels the call.
    pub(super) async fn call_in(
        &self,
        worker: &NodeId,
        verb: &Verb,
        bound: Option<Generation>,
        attempts: &mut Attempts,
    ) -> CallResult {
        let mut id = attempts.id.take().map_or_else(|| self.new_id(), |id| *id);
        let mut target_generation = bound;
        let mut lookup_repeated = false;
        let active = is_awaited(verb).then(|| self.0.activity.begin());
        if let Some(None) = active {
            return CallResult { id, generation: bound, outcome: Outcome::NotExecuted(Reason::ShuttingDown) };
        }

        attempts.trace.begin(self.0.tracer.as_ref(), worker, verb);
        // The control node that was tried last, and the worker's last known location in the directory.
        let mut tried = None;
        let mut known = None;
        // When the worker was last known to be connected.
        let mut last_seen = attempts.last();
        loop {
            let until = attempts.deadline() + DEADLINE_GRACE;
            let located = match self.known_location(worker) {
                Some(location) => Ok(location),
                None => Box::pin(self.locate_by(until, worker, tried.as_ref())).await,
            };
            let outcome = match located {
                Err(reason) => Outcome::NotExecuted(reason),
                Ok((owner, generation)) => {
                    last_seen = if known.is_some() { now() } else { last_seen };
                    let generation = *target_generation.get_or_insert(generation);
                    let outcome = self.attempt(worker, &owner, &id, generation, verb, attempts).await;
                    if attempts.fall_back(&outcome) {
                        continue;
                    }
                    tried = Some(owner);
                    if outcome == Outcome::NotExecuted(Reason::NotConnected) && !lookup_repeated {
                        // The cached host has lost the worker, which another node may host by now.
                        lookup_repeated = true;
                        self.cache_location(worker, None);
                        continue;
                    }
                    outcome
                }
            };
            let ended_at = now();
            // An unknown outcome means that the call reached the worker.
            last_seen = if matches!(outcome, Outcome::Unknown(_)) { ended_at } else { last_seen };
            if is_absent(&outcome) && self.record_absence(worker, last_seen, tried.as_ref(), attempts) {
                return self.fail_forgotten(id, verb, attempts);
            }
            self.record_progress(worker, &outcome, attempts);
            if matches!(outcome, Outcome::NotExecuted(_)) && self.awaits_failover(worker) {
                attempts.note_waiting_calls(self.0.forgotten.waiting_calls());
            }
            let next = attempts.handle(ended_at, outcome);
            self.0.callers.record(&next);
            self.invalidate_location_on_failure(worker, &next);
            match next {
                Next::Finish(outcome) => {
                    attempts.trace.end(&outcome);
                    return CallResult { id, generation: target_generation, outcome };
                }
                // Boxed because most calls never wait for their worker.
                Next::Retry { backoff } => {
                    known = Some(Box::pin(self.wait_for_worker(worker, known, ended_at, backoff)).await);
                    attempts.resume(now());
                }
                Next::RetryWithNewId => (id, target_generation) = (self.new_id(), bound),
            }
        }
    }

    /// Returns the result of a call to a worker that has been declared dead.
    fn fail_forgotten(&self, id: CallId, verb: &Verb, attempts: &mut Attempts) -> CallResult {
        let outcome = match verb {
            // Respond as a restarted worker would for an unknown task.
            Verb::Output { .. } => Outcome::NotExecuted(Reason::NoSuchTask),
            _ if attempts.is_in_doubt() => Outcome::Unknown(Reason::NotFound),
            _ => Outcome::NotExecuted(Reason::NotFound),
        };
        self.0.callers.record_outcome(&outcome);
        attempts.trace.end(&outcome);
        CallResult { id, generation: None, outcome }
    }

    /// Invalidates the worker's cached location unless the worker responded.
    fn invalidate_location_on_failure(&self, worker: &NodeId, next: &Next) {
        if !matches!(next, Next::Finish(Outcome::Done(_) | Outcome::Failed(_) | Outcome::Aborted(_))) {
            self.cache_location(worker, None);
        }
    }

    /// Handles an attempt of a call that did not find the worker at the control node `tried`. Records in
    /// `attempts` whether that node is alive. Returns whether the worker has been declared dead since
    /// `last_seen`.
    fn record_absence(
        &self,
        worker: &NodeId,
        last_seen: Instant,
        tried: Option<&NodeId>,
        attempts: &mut Attempts,
    ) -> bool {
        if let Some(host) = tried {
            attempts.note_host(!self.owners().is_down(host));
        }
        self.0.forgotten.has(worker, last_seen)
    }

    /// After a failed attempt, records in `attempts` whether the worker is part of a failover that makes progress.
    pub(super) fn record_progress(&self, worker: &NodeId, outcome: &Outcome, attempts: &mut Attempts) {
        let Outcome::NotExecuted(reason) = outcome else { return };
        // A control node's built-in worker dies with the node.
        let Some(host) = self.0.directory.location(worker).filter(|host| host != worker) else { return };
        // A live host that has lost the worker may hand over others, which does not bring this one back.
        if (*reason != Reason::NotConnected || self.owners().is_down(&host))
            && let Some(at) = self.0.directory.last_departure(worker)
        {
            attempts.note_progress(at);
        }
    }

    /// Returns whether the directory lists the worker at a control node that is down or is losing its workers, as
    /// after a restart. The directory will then report the worker's new owner.
    fn awaits_failover(&self, worker: &NodeId) -> bool {
        let directory = &self.0.directory;
        directory.location(worker).is_some_and(|host| self.owners().is_down(&host))
            || directory.last_departure(worker).is_some_and(|at| now() < at + DEPARTURE_RECENT)
    }

    /// Waits up to `backoff` until the worker directory lists the worker at a control node other than
    /// `known`, or until the worker is declared dead. Returns the control node that the directory then lists.
    async fn wait_for_worker(
        &self,
        worker: &NodeId,
        known: Option<Option<NodeId>>,
        since: Instant,
        backoff: Duration,
    ) -> Option<NodeId> {
        let directory = &self.0.directory;
        let known = known.unwrap_or_else(|| directory.location(worker));
        // The caller looks up the worker again in every case.
        let _ = timeout(backoff, async {
            tokio::select! {
                biased;
                () = directory.moved(worker, known.as_ref()) => {}
                () = self.0.forgotten.wait(worker, since) => {}
            }
        })
        .await;
        directory.location(worker)
    }

    /// Passes a call to its worker's proxy, either locally or through the peer driver, and waits for the
    /// outcome. Both paths enforce the deadline themselves, so no timeout is needed here.
    async fn attempt(
        &self,
        worker: &NodeId,
        owner: &NodeId,
        id: &CallId,
        generation: Generation,
        verb: &Verb,
        attempts: &Attempts,
    ) -> Outcome {
        let deadline = attempts.deadline();
        let until = deadline + DEADLINE_GRACE;
        // Build the call only after a slot is reserved, to keep this future small.
        let call = || {
            let (verb, extensions) = attempts.form(verb);
            (ProxyCall { id: id.clone(), generation, deadline, verb }, extensions)
        };

        let (reply, response) = oneshot::channel();
        if *owner == self.0.boot.node {
            match reserve_slot(self.0.local.shard(worker), until).await {
                Ok(permit) => {
                    let reply = Reply::Caller(reply).in_trace(attempts.trace.get());
                    let (call, extensions) = call();
                    permit.send(shard::Input::Call(worker.clone(), call, extensions, reply));
                }
                Err(outcome) => return outcome,
            }
        } else {
            match reserve_slot(&self.0.peers, until).await {
                Ok(permit) => {
                    let (call, extensions) = call();
                    let trace = attempts.trace.get();
                    let control = owner.clone();
                    let forward = forward(worker, call);
                    permit.send(if trace.is_none() && extensions.is_empty() {
                        peers::Input::Forward { control, forward, deadline, reply }
                    } else {
                        let call = ExtendedForward { control, forward, trace, extensions, deadline, reply };
                        peers::Input::ExtendedForward(Box::new(call))
                    });
                }
                Err(outcome) => return outcome,
            }
        }

        let mut cancel = CancelOnDrop { service: self, owner, call: Some((worker, id)) };
        let outcome = response.await.unwrap_or(Outcome::Unknown(Reason::ShuttingDown));
        cancel.call = None;
        outcome
    }
}

// The result of a call, independent of where it entered the cluster.

/// A call's outcome, with the call ID and worker generation that were used.
pub(super) struct CallResult {
    pub(super) id: CallId,
    pub(super) generation: Option<Generation>,
    pub(super) outcome: Outcome,
}
