//! Runs the batch items of a job class as calls of its task handler. [`TaskContext`](crate::TaskContext) has the contract.

mod reports;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_channel::{Receiver, Sender, bounded};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Generation, NodeId, Spawn};
use tokio::time::{Instant, sleep_until};

use self::reports::Reports;
use crate::context::{Deadlines, FromUser, ItemInfo, ItemShared, TaskShared, ToTask};
use crate::extensions::Extensions;
use crate::items::{
    BatchId, Cause, Content, ContentError, ItemEnd, ItemFailure, ItemRun, Launcher, NoRetry, STOP_GRACE,
    StopListener, StopTerms,
};
use crate::outcome::TaskEnd;
use crate::registry::{AnyJob, BUILTIN_PREFIX, JobHandlers, TaskParts};
use crate::transfer::{OutgoingTransfer, Transfer};
use crate::wire::{CallId, ClassId, OnDisconnect, TaskId};

/// The number of reports that a handler can send before it yields to the launcher, which consumes them.
const REPORTS_MAX: usize = 4;

impl JobHandlers {
    /// Returns the launcher for the batch items of `class`, unless the class is built in or has no handler.
    #[doc(hidden)]
    #[must_use]
    pub fn launcher(
        &self,
        class: &ClassId,
        worker: &NodeId,
        spawn: &Arc<dyn Spawn>,
    ) -> Option<Arc<dyn Launcher>> {
        let (name, job) = self.class(&class.name, || Some(class.version))?;
        if name.starts_with(BUILTIN_PREFIX) || job.name() != *class {
            return None;
        }

        job.launcher().or_else(|| {
            Some(Arc::new(TaskLauncher {
                job,
                class: class.clone(),
                worker: worker.clone(),
                spawn: spawn.clone(),
                attempts: AtomicU64::new(0),
            }))
        })
    }
}

struct TaskLauncher {
    job: Arc<dyn AnyJob>,
    class: ClassId,
    worker: NodeId,
    spawn: Arc<dyn Spawn>,
    /// Numbers the attempts, each of which needs an ID of its own for its events.
    attempts: AtomicU64,
}

/// The launcher's ends of the channels of a handler's context.
struct Handler {
    item: Arc<ItemShared>,
    signals: Sender<ToTask>,
    reports: Receiver<FromUser>,
    /// Closes once the launcher's own sender and those of all blocking closures are dropped.
    closures: (Sender<()>, Receiver<()>),
    timeout_at: Option<Instant>,
    /// These stay open, because a handler treats a closed channel as the worker's shutdown.
    _transfers: (Sender<Transfer>, Sender<OutgoingTransfer>),
}

/// How a handler has ended.
enum Outcome {
    Returned(TaskEnd),
    TimedOut,
    /// A request to stop has cut the attempt off, or may have made its output partial.
    Stopped,
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

impl Handler {
    fn has_timed_out(&self) -> bool {
        self.timeout_at.is_some_and(|timeout| timeout <= Instant::now())
    }

    /// Sends the request to stop. Returns when the handler must be dropped.
    fn stop(&self, terms: StopTerms) -> Instant {
        let has_context = self.signals.force_send(ToTask::Stop(terms.deadline.into_std())).is_ok();
        if has_context || terms.wants_result { terms.deadline } else { Instant::now() }
    }

    /// Polls the handler's future until it returns or must be dropped.
    async fn supervise(
        &self,
        mut future: BoxFuture<'static, TaskEnd>,
        listener: &StopListener,
        reports: &mut Reports<'_>,
    ) -> Outcome {
        let mut terms = None;
        let mut timeout_at = self.timeout_at;
        let mut deadline: Option<Instant> = None;
        let end = loop {
            let next_terms = tokio::select! {
                biased;
                end = &mut future => break Some(end),
                () = until(deadline) => break None,
                next = listener.next_terms(terms) => *terms.insert(next),
                () = until(timeout_at) => {
                    timeout_at = None;
                    StopTerms { deadline: Instant::now() + STOP_GRACE, wants_result: false }
                }
                Ok(report) = self.reports.recv() => {
                    reports.add(report).await;
                    continue;
                }
            };

            let earliest = next_terms.deadline.min(deadline.unwrap_or(next_terms.deadline));
            deadline = Some(self.stop(StopTerms { deadline: earliest, ..next_terms }));
        };

        match end {
            // The clock decides, because a handler that blocks its thread also blocks the timer.
            _ if self.has_timed_out() => Outcome::TimedOut,
            Some(end) if !self.item.has_seen_stop.load(Ordering::Relaxed) => Outcome::Returned(end),
            _ => Outcome::Stopped,
        }
    }

    /// Consumes the last reports, and waits for the blocking closures that the handler has left.
    async fn finish(self, reports: &mut Reports<'_>) {
        while let Ok(report) = self.reports.try_recv() {
            reports.add(report).await;
        }

        let (own, closures) = self.closures;
        drop(own);
        let _ = closures.recv().await;
    }
}

impl TaskLauncher {
    /// Creates the context of an attempt.
    fn prepare(&self, run: &ItemRun) -> (Handler, TaskParts) {
        let (signal_sender, signals) = bounded(1);
        let (transfer_sender, transfers) = bounded(1);
        let (outgoing_sender, outgoing) = bounded(1);
        let (answers, reports) = bounded(REPORTS_MAX);
        let closures = bounded(1);

        let timeout_at = run.timeout.map(|timeout| Instant::now() + timeout);
        let stop = run.stop.clone();
        let item = Arc::new(ItemShared {
            info: ItemInfo { index: run.index, attempt: run.attempt, tick: run.tick },
            must_stop: Box::new(move || {
                stop.is_requested() || timeout_at.is_some_and(|at| at <= Instant::now())
            }),
            has_seen_stop: false.into(),
            forbids_retry: false.into(),
            closures: closures.0.downgrade(),
        });
        let life = TaskShared {
            devices: run.devices.clone(),
            reservation: Vec::new(),
            artifacts: None,
            kept: false,
            item: Some(item.clone()),
            extensions: Extensions::default(),
            on_disconnect: OnDisconnect::Keep,
            stop_requested: Arc::default(),
            deadlines: Arc::new(Deadlines::new(OnDisconnect::Keep, None)),
            window: run.events.window(),
            scope: None,
        };

        let caller = Boot { node: self.worker.clone(), generation: Generation::from_u64(run.batch.0) };
        let parts = TaskParts {
            task: TaskId(CallId { caller, sequence: self.attempts.fetch_add(1, Ordering::Relaxed) }),
            instance: None,
            worker: self.worker.clone(),
            signals,
            transfers,
            outgoing,
            answers,
            spawn: self.spawn.clone(),
            life,
            data: None,
        };
        let handler = Handler {
            item,
            signals: signal_sender,
            reports,
            closures,
            timeout_at,
            _transfers: (transfer_sender, outgoing_sender),
        };
        (handler, parts)
    }

    /// Returns the attempt's result, or `None` if a request to stop has affected it.
    async fn attempt(&self, run: &ItemRun) -> Option<ItemEnd> {
        let listener = run.stop.listen();
        if run.stop.is_requested() {
            return None;
        }

        let (handler, parts) = self.prepare(run);
        let future = self.job.task(parts, run.item.values.first().cloned().unwrap_or_default());
        let mut reports = Reports::new(&self.class, &run.events, &self.spawn);
        let outcome = handler.supervise(future, &listener, &mut reports).await;
        let forbids_retry = handler.item.forbids_retry.load(Ordering::Relaxed);
        handler.finish(&mut reports).await;

        let (failure, output) = match outcome {
            Outcome::Returned(end) => {
                reports.end = end.clone();
                result_of(end, reports.reason.as_deref())
            }
            Outcome::TimedOut => (Some(ItemFailure::timeout(run.timeout.unwrap_or_default())), Bytes::new()),
            Outcome::Stopped => return None,
        };
        let store = async {
            let output = Content::write(&*run.store, &output).await?;
            let log = Content::write(&*run.store, &reports.log).await?;
            Ok::<_, ContentError>(ItemEnd { failure, output, log, ..ItemEnd::default() })
        };
        let mut end = tokio::select! {
            biased;
            stored = store => stored.unwrap_or_else(|error| ItemFailure::from(error).into()),
            () = listener.abandoned() => return None,
        };

        if forbids_retry && end.failure.is_some() {
            // The outcome has no other field yet.
            let _ = end.fields.set(&NoRetry);
        }
        run.stop.mark_unaffected();
        Some(end)
    }
}

/// Returns the failure and the output of a handler that has returned. `reason` is its own explanation.
fn result_of(end: TaskEnd, reason: Option<&str>) -> (Option<ItemFailure>, Bytes) {
    let failed = |cause, message: &str| Some(ItemFailure::new(cause, message));
    match end {
        TaskEnd::Done(output) => (None, output),
        TaskEnd::Failed(error) => {
            // The error's type is unknown here, but most errors are encoded as their message.
            let text = postcard::take_from_bytes::<&str>(&error).ok().filter(|(_, rest)| rest.is_empty());
            let message = reason.or(text.map(|(text, _)| text));
            (failed(Cause::Error, message.unwrap_or_default()), error)
        }
        TaskEnd::Aborted(reason) => (failed(Cause::Aborted, &reason.to_string()), Bytes::new()),
        TaskEnd::Stopped | TaskEnd::Lost | TaskEnd::Killed => (failed(Cause::Aborted, ""), Bytes::new()),
    }
}

impl Launcher for TaskLauncher {
    fn check(&self, template: &Bytes) -> Result<(), String> {
        match template.is_empty() {
            true => Ok(()),
            false => {
                Err(format!("the class {} cannot run commands: use `process` or `docker`", self.class.name))
            }
        }
    }

    fn items_max(&self) -> Option<usize> {
        self.job.tasks_max()
    }

    fn run(self: Arc<Self>, run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(async move {
            self.attempt(&run).await.unwrap_or_else(|| ItemFailure::new(Cause::Cancelled, "").into())
        })
    }

    fn release(&self, _: BatchId) {}
}
