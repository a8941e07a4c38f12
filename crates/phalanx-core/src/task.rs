//! Requests and tasks: their handlers, and the calls that start them.
//!
//! # Define a job class
//!
//! A [`JobClass`] defines the message types of a kind of work, and [`job_class!`] declares one. Workers implement it
//! with a [`JobHandler`]. Control nodes process its events with an [`EventHandler`].
//!
//! - Handlers from closures: [`request_fn`], [`task_fn`] and [`event_fn`] return a [`RequestFn`], a [`TaskFn`] and an
//!   [`EventFn`]. A [`RequestAndTaskFn`] combines the first two.
//! - Handler arguments: [`RequestContext`], [`TaskContext`], [`EventContext`], [`Signal`], [`CommandReply`],
//!   [`ItemInfo`].
//! - Tasks that survive a restart of the worker's process: [`Kept`].
//! - Message types: they are serialized with serde, and [`check_payload`] tests that a value can be sent. Use
//!   [`Nothing`] for a type that the class does not need, and [`AnyError`] for errors that are only displayed. Python
//!   can call a class whose messages are [`Json`].
//! - Errors: [`PayloadError`], [`RegisterError`], [`EmitError`], [`BlockingPanicked`].
//!
//! # Run tasks on any worker
//!
//! - [`Control::run`] runs one task and waits for its output. It returns a [`RunTask`].
//! - [`Control::map`] runs many tasks. It returns a [`MapTasks`], which yields results in input order
//!   ([`MapResults`]) or in completion order ([`MapArrivals`]), and reports [`MapProgress`].
//! - [`Control::submit`] starts a task that outlives its caller. It returns a [`TaskHandle`].
//! - Errors: [`RunError`], [`MapError`], [`SubmitError`].
//!
//! # Find a task by its name
//!
//! [`Control::named`] returns a [`Named`], which starts or finds the one task that has a name. [`Control::names`] lists
//! the names. Their error is [`NamedError`].
//!
//! # Call a specific worker
//!
//! [`Control::worker`] returns a [`WorkerHandle`], which sends requests and starts tasks. A [`TaskHandle`] controls a
//! running task.
//!
//! - Options: [`CallOptions`], [`OnDisconnect`].
//! - Identifiers: [`TaskId`], [`CallId`], [`ClassId`].
//! - Streaming large payloads to and from a task: [`Transfer`], [`OutgoingTransfer`], [`Fetch`], [`Receipt`].
//! - Errors: [`CallError`], [`TaskError`], [`TransferError`], [`ReadStateError`]. A [`Reason`] gives the cause, and a
//!   [`Cap`] names the limit that was reached.
//!
//! [`AnyError`]: crate::AnyError
//! [`Control::map`]: crate::Control::map
//! [`Control::named`]: crate::Control::named
//! [`Control::names`]: crate::Control::names
//! [`Control::run`]: crate::Control::run
//! [`Control::submit`]: crate::Control::submit
//! [`Control::worker`]: crate::Control::worker
//! [`EventContext`]: crate::EventContext
//! [`EventHandler`]: crate::EventHandler
//! [`JobClass`]: crate::JobClass
//! [`JobHandler`]: crate::JobHandler
//! [`Json`]: crate::Json
//! [`Nothing`]: crate::Nothing
//! [`RequestContext`]: crate::RequestContext
//! [`Signal`]: crate::Signal
//! [`TaskContext`]: crate::TaskContext
//! [`event_fn`]: crate::event_fn
//! [`job_class!`]: crate::job_class!
//! [`request_fn`]: crate::request_fn
//! [`task_fn`]: crate::task_fn

#[doc(inline)]
pub use phalanx_jobs::wire::{CallId, ClassId, OnDisconnect, Receipt, TaskId};
#[doc(inline)]
pub use phalanx_jobs::{
    BlockingPanicked, CallError, CallOptions, Cap, CommandReply, EmitError, EventFn, Fetch, ItemInfo, Kept,
    OutgoingTransfer, PayloadError, ReadStateError, Reason, RegisterError, RequestAndTaskFn, RequestFn,
    TaskError, TaskFn, TaskHandle, Transfer, TransferError, WorkerHandle, check_payload,
};

#[cfg(feature = "control")]
pub use crate::named::{Named, NamedError};
#[cfg(feature = "control")]
pub use crate::work::{MapArrivals, MapError, MapProgress, MapResults, MapTasks, RunError, RunTask};
#[cfg(feature = "control")]
pub use crate::workforce::SubmitError;
