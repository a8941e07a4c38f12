//! Runs the batch items of a job class as calls of its task handler.

use std::future::pending;
use std::sync::Arc;

use async_channel::bounded;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Boot, Generation, NodeId, Spawn};

use crate::context::{Deadlines, FromUser, TaskShared};
use crate::extensions::Extensions;
use crate::items::{BatchId, Cause, Content, ContentError, ItemEnd, ItemFailure, ItemRun, Launcher};
use crate::outcome::TaskEnd;
use crate::registry::{AnyJob, BUILTIN_PREFIX, JobHandlers, TaskParts};
use crate::wire::{CallId, ClassId, OnDisconnect, TaskId};

/// The number of reports that a handler can send before it yields to the launcher, which consumes them.
const REPORTS_MAX: usize = 4;

/// The size after which an item's log lines are discarded.
const LOG_BYTES_MAX: usize = 64 << 10;

impl JobHandlers {
    /// Returns the launcher for the batch items of `class`, unless the class is unknown, is built in or has
    /// another version.
    #[doc(hidden)]
    #[must_use]
    pub fn launcher(
        &self,
        class: &ClassId,
        worker: &NodeId,
        spawn: &Arc<dyn Spawn>,
    ) -> Option<Arc<dyn Launcher>> {
        let (name, job) = self.class(&class.name)?;
        if name.starts_with(BUILTIN_PREFIX) || job.name() != *class {
            return None;
        }
        job.launcher()
            .or_else(|| Some(Arc::new(TaskLauncher { job, worker: worker.clone(), spawn: spawn.clone() })))
    }
}

struct TaskLauncher {
    job: Arc<dyn AnyJob>,
    worker: NodeId,
    spawn: Arc<dyn Spawn>,
}

/// The reports of a handler that become part of its item's result. Events are discarded.
#[derive(Default)]
struct Reports {
    log: Vec<u8>,
    reason: Option<String>,
}

impl Reports {
    fn add(&mut self, report: FromUser) {
        match report {
            FromUser::Log(_, lines) if self.log.len() < LOG_BYTES_MAX => {
                self.log.extend(lines.iter().flat_map(|line| line.bytes().chain([b'\n'])));
            }
            FromUser::ExitReason(_, reason) => self.reason = Some(reason),
            _ => {}
        }
    }
}

impl TaskLauncher {
    /// Returns the handler's result, or `None` at the timeout.
    async fn call(&self, run: &ItemRun, reports: &mut Reports) -> Option<TaskEnd> {
        // The senders stay open, because a handler treats a closed channel as the worker's shutdown.
        let ((_signals, signals), (_transfers, transfers), (_outgoing, outgoing)) =
            (bounded(1), bounded(1), bounded(1));
        let (answers, sent) = bounded(REPORTS_MAX);
        let caller = Boot { node: self.worker.clone(), generation: Generation::from_u64(run.batch.0) };
        let life = TaskShared {
            devices: run.devices.clone(),
            reservation: Vec::new(),
            artifacts: None,
            kept: false,
            item: Some((run.index, run.attempt)),
            extensions: Extensions::default(),
            on_disconnect: OnDisconnect::Keep,
            stop_requested: Arc::default(),
            deadlines: Arc::new(Deadlines::new(OnDisconnect::Keep, None)),
            scope: None,
        };
        let parts = TaskParts {
            task: TaskId(CallId { caller, sequence: run.index }),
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
        let expiry = async {
            match run.timeout {
                Some(timeout) => tokio::time::sleep(timeout).await,
                None => pending().await,
            }
        };
        let consume = async {
            while let Ok(report) = sent.recv().await {
                reports.add(report);
            }
            pending().await
        };
        let end = tokio::select! {
            biased;
            end = self.job.task(parts, run.item.values.first().cloned().unwrap_or_default()) => Some(end),
            () = expiry => None,
            () = consume => None,
        };
        while let Ok(report) = sent.try_recv() {
            reports.add(report);
        }
        end
    }

    async fn attempt(&self, run: &ItemRun) -> Result<ItemEnd, ContentError> {
        let mut reports = Reports::default();
        let failed = |cause, message: &str| Some(ItemFailure::new(cause, message));
        let (failure, output) = match self.call(run, &mut reports).await {
            Some(TaskEnd::Done(output)) => (None, output),
            Some(TaskEnd::Failed(error)) => {
                // The error's type is unknown here, but most errors are encoded as their message.
                let text = postcard::take_from_bytes::<&str>(&error).ok().filter(|(_, rest)| rest.is_empty());
                let message = reports.reason.as_deref().or(text.map(|(text, _)| text));
                (failed(Cause::Error, message.unwrap_or_default()), error)
            }
            Some(TaskEnd::Aborted(reason)) => (failed(Cause::Aborted, &reason.to_string()), Bytes::new()),
            Some(TaskEnd::Stopped | TaskEnd::Lost | TaskEnd::Killed) => {
                (failed(Cause::Aborted, ""), Bytes::new())
            }
            None => (Some(ItemFailure::timeout(run.timeout.unwrap_or_default())), Bytes::new()),
        };
        let output = Content::write(&*run.store, &output).await?;
        let log = Content::write(&*run.store, &reports.log).await?;
        Ok(ItemEnd { failure, output, log, ..ItemEnd::default() })
    }
}

impl Launcher for TaskLauncher {
    fn check(&self, template: &Bytes) -> Result<(), String> {
        match template.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "the class {} cannot run commands: use `process` or `docker`",
                self.job.name().name
            )),
        }
    }

    fn items_max(&self) -> Option<usize> {
        self.job.tasks_max()
    }

    fn run(self: Arc<Self>, run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(
            async move { self.attempt(&run).await.unwrap_or_else(|error| ItemFailure::from(error).into()) },
        )
    }

    fn release(&self, _: BatchId) {}
}
