//! Named tasks: a name has at most one live task in the cluster, and any control node finds it.
//!
//! `records` has what the cluster state stores. `start` takes a name, and `reconciler` renews the leases of its task and
//! frees it. The latter has the safety argument.

mod error;
mod reconciler;
mod records;
mod relay;
mod start;

use std::future::pending;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use phalanx_jobs::internal::{LEASE_SLACK, Progress};
use phalanx_jobs::{CallError, JobClass, Reason, TaskHandle};
use phalanx_node_core::internal::ControlContext;
use phalanx_placement::Requirements;

pub use self::error::NamedError;
use self::records::{Holder, NameKey, Names};
use crate::control::Control;

const NAME_BYTES_MAX: usize = 256;

const LOST_AFTER_DEFAULT: Duration = Duration::from_secs(30);
const LOST_AFTER_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How long a caller waits for a task that is starting or stopping. It exceeds the time in which a worker accepts a start.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The first and the longest delay between two queries for such a task.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Starts a control node's part in named tasks.
pub(crate) fn start_on_control(cx: &mut ControlContext) {
    let names = Names::new(cx.control.records.clone(), cx.node.spawn.clone());
    cx.control.service.set_name_records(Arc::new(names.clone()));
    reconciler::start(cx, names.clone());
    relay::start(cx, names.clone());
    cx.add(names);
}

impl Control {
    /// Returns the name `name` among the tasks of the class `C`. This sends no message, and starts nothing.
    ///
    /// A name has 1 to 256 bytes, and no control characters.
    pub fn named<C: JobClass>(&self, name: impl Into<String>) -> Named<C> {
        Named {
            control: self.clone(),
            key: NameKey::new(C::NAME, &name.into()),
            requirements: None,
            lost_after: LOST_AFTER_DEFAULT,
            class: PhantomData,
        }
    }

    /// Lists the names that tasks of the class `C` hold, in order. This includes other versions of the class, and tasks
    /// that are starting, ending or unreachable. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`NamedError::State`] without a quorum.
    pub async fn names<C: JobClass>(&self) -> Result<Vec<String>, NamedError<C::Error>> {
        self.records().catch_up().await?;
        Ok(self.node.service::<Names>().of_class(C::NAME))
    }
}

/// A name that at most one live task of the class `C` has, in the whole cluster. [`Control::named`] returns it.
///
/// The name is free again when its task ends or is [lost](Self::lost_after). Nothing restarts the task by itself.
///
/// # Examples
///
/// ```
/// use phalanx::prelude::*;
///
/// job_class! { struct Room = "room", version 1 { task: () => (), command: String => usize } }
///
/// # async fn example(control: Control) -> Result<(), Box<dyn std::error::Error>> {
/// // Every caller gets the same task, on any control node.
/// let room = control.named::<Room>("room-42").get_or_start(()).await?;
/// let present = room.command("Ada".to_owned()).await?;
///
/// // A command by name fails if there is no task.
/// let present = control.named::<Room>("room-42").command("Grace".to_owned()).await?;
/// # Ok(()) }
/// ```
#[must_use = "a name does nothing until one of its methods is called"]
pub struct Named<C> {
    control: Control,
    key: NameKey,
    requirements: Option<Box<Requirements>>,
    lost_after: Duration,
    class: PhantomData<fn() -> C>,
}

phalanx_base::opaque_debug!(Named<C>);

/// The state of a name, as far as the local records and the holder's worker show it.
enum Found<C> {
    Running(TaskHandle<C>),
    Stopping(TaskHandle<C>),
    /// No live task has the name. Holds the revision of its record, if that is left.
    Free(Option<u64>),
}

impl<C: JobClass> Named<C> {
    /// Sets the requirements for the worker of a new task. Among the workers that meet them, the name gets the one that
    /// [`Control::assign`] gives it, or another if that one refuses.
    pub fn requirements(mut self, requirements: Requirements) -> Self {
        self.requirements = Some(Box::new(requirements));
        self
    }

    /// Sets how long a new task keeps running while its worker has no contact with a quorum of control nodes. The task is
    /// then asked to stop, and killed 10 seconds later. After that, its event handler gets the end, and the name is free.
    ///
    /// The default is 30 seconds, which outlasts a failover. The value is clamped to between 20 seconds and one day.
    pub fn lost_after(mut self, limit: Duration) -> Self {
        self.lost_after = limit.clamp(LEASE_SLACK, LOST_AFTER_MAX);
        self
    }

    /// Returns the task that has this name, or `None` if there is none. Waits for a task that is being started.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns a [`NamedError`] if the task is unreachable or of another version, or if no quorum confirms its absence.
    pub async fn get(&self) -> Result<Option<TaskHandle<C>>, NamedError<C::Error>> {
        self.check_name()?;

        let mut backoff = Backoff::default();
        loop {
            let revision = match self.find(&mut backoff).await? {
                Found::Running(task) | Found::Stopping(task) => return Ok(Some(task)),
                Found::Free(revision) => revision,
            };

            // The local records may lack a newer task.
            self.control.records().catch_up().await?;
            let holder = self.names().holder(&self.key);
            if holder.is_none_or(|(_, current)| Some(current) == revision) {
                return Ok(None);
            }
        }
    }

    /// Sends a command to the task that has this name, and waits for its reply. This costs as much as
    /// [`TaskHandle::command`], but concurrent commands arrive in any order.
    ///
    /// # Errors
    /// Returns [`NamedError::NotRunning`] if no task has the name. Only after [`NamedError::Call`] may a task have
    /// received the command.
    pub async fn command(&self, command: C::Command) -> Result<C::CommandReply, NamedError<C::Error>> {
        let body = TaskHandle::<C>::encode_command(&command).map_err(NamedError::Call)?;

        // The local records serve as a cache. A task's ID is never reused, so a stale one reaches no task.
        if let Some((holder, _)) = self.names().holder(&self.key)
            && holder.version == C::VERSION
        {
            match self.handle_to(holder).encoded_command(body.clone()).await {
                Err(CallError::NotExecuted(_)) => {}
                result => return result.map_err(NamedError::Call),
            }
        }

        // Boxed because most commands never get here.
        let task = Box::pin(self.get()).await?.ok_or(NamedError::NotRunning)?;
        match task.encoded_command(body).await {
            Err(CallError::NotExecuted(Reason::TaskEnded)) => Err(NamedError::NotRunning),
            result => result.map_err(NamedError::Call),
        }
    }

    /// Asks the worker of the name's recorded task about it, and waits while that task's start may still arrive.
    async fn find(&self, backoff: &mut Backoff) -> Result<Found<C>, NamedError<C::Error>> {
        loop {
            let Some((holder, revision)) = self.names().holder(&self.key) else {
                return Ok(Found::Free(None));
            };

            let worker = self.control.worker(&holder.worker);
            let reason = match worker.check_named(None, std::slice::from_ref(&holder.start)).await {
                Ok(Some((_, progress))) => match progress[0] {
                    Progress::Ended | Progress::Gone => return Ok(Found::Free(Some(revision))),
                    Progress::Expected => {
                        backoff.wait(&self.control).await?;
                        continue;
                    }
                    Progress::Stopping if holder.version != C::VERSION => {
                        backoff.wait(&self.control).await?;
                        continue;
                    }
                    Progress::Running if holder.version != C::VERSION => {
                        return Err(NamedError::OtherVersion { ours: C::VERSION, theirs: holder.version });
                    }
                    Progress::Stopping => return Ok(Found::Stopping(self.handle_to(holder))),
                    Progress::Running => return Ok(Found::Running(self.handle_to(holder))),
                },
                Ok(None) => Reason::NotSupported,
                Err(error) => error.reason().cloned().unwrap_or(Reason::Malformed),
            };

            // The name may have moved on, unknown to this node.
            let is_current = self.control.records().refresh().await;
            if !is_current || self.names().holder(&self.key).is_some_and(|(_, current)| current == revision) {
                return Err(NamedError::Unreachable { worker: holder.worker, reason });
            }
        }
    }

    fn check_name(&self) -> Result<(), NamedError<C::Error>> {
        let name = self.key.name();
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            return Err(NamedError::InvalidName);
        }
        Ok(())
    }

    fn handle_to(&self, Holder { worker, start, .. }: Holder) -> TaskHandle<C> {
        self.control.worker(worker).task_handle(start.leased_from.generation(), start.task)
    }

    fn names(&self) -> &Names {
        self.control.node.service()
    }
}

/// The delays of one caller who waits for a name's task to start or to end.
#[derive(Default)]
struct Backoff {
    waited: Duration,
}

impl Backoff {
    async fn wait<E>(&mut self, control: &Control) -> Result<(), NamedError<E>> {
        if self.waited >= WAIT_MAX {
            return Err(NamedError::Busy);
        }

        let delay = self.waited.clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.waited += delay;
        // The timer is the node's, because the caller may have no tokio runtime.
        control.records().timeout(delay, pending::<()>()).await;
        Ok(())
    }
}
