#![doc = include_str!("../README.md")]
// Without the I/O drivers, nothing calls the handlers. The cores and the traits that users implement still
// compile.
#![cfg_attr(not(feature = "tokio"), allow(dead_code))]

pub mod calls;
pub mod cores;
pub mod inspect;
pub mod limits;
pub mod service;
pub mod telemetry;
pub mod wire;

mod admission;
mod any_error;
mod attempt_lease;
mod attempts;
mod call_map;
mod carrier;
mod class;
mod class_macro;
mod codec;
mod command_order;
mod compat;
mod config;
mod context;
mod control;
mod counts;
#[cfg(feature = "tokio")]
mod driver;
mod earliest_deadline;
mod encoder;
mod events;
mod exit_status;
mod handler;
mod handler_fn;
mod instances;
#[doc(hidden)]
pub mod items;
mod json;
mod ledger;
mod lifecycle;
mod mask;
mod named;
mod observer;
mod operations;
mod outcome;
mod ownership;
mod payload;
mod pinned_input;
mod program_exit;
mod registry;
mod secrets;
mod session;
mod spans;
mod started_calls;
#[cfg(feature = "tokio")]
mod task_launcher;
mod task_logs;
mod task_queries;
mod task_usage;
mod tasks;
mod transfer;
mod transmit;
mod worker;
mod worker_drain;

use phalanx_base::extensions;

pub use any_error::AnyError;
pub use class::{JobClass, Nothing, Payload};
pub use context::{BlockingPanicked, CommandReply, EmitError, ItemInfo, RequestContext, Signal, TaskContext};
pub use handler::{EventContext, EventHandler, JobHandler, Kept};
pub use handler_fn::{EventFn, RequestAndTaskFn, RequestFn, TaskFn, event_fn, request_fn, task_fn};
pub use json::Json;
pub use payload::{PayloadError, check_payload};
pub use registry::{EventHandlers, JobHandlers, RegisterError};

// Every name of these modules is also available at the root.
#[doc(no_inline)]
pub use self::{calls::*, cores::*, inspect::*, limits::*, service::*, telemetry::*};

#[doc(hidden)]
pub use class_macro::check_class_name;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use counts::RequestCounts;
#[doc(hidden)]
pub use worker_drain::DrainKind;

/// A deprecated alias of [`Handover`].
#[deprecated(since = "0.1.4", note = "renamed to `Handover`")]
pub type Giving = Handover;
/// A deprecated alias of [`JobHandlers`].
#[deprecated(since = "0.1.3", note = "renamed to `JobHandlers`")]
pub type Jobs = JobHandlers;
/// A deprecated alias of [`LinkNumber`].
#[deprecated(since = "0.1.4", note = "renamed to `LinkNumber`")]
pub use session::LinkNumber as LinkId;

/// Items for the other crates of Phalanx. They are not a supported API and can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::admission::Admission;
    pub use crate::attempt_lease::{FencingToken, LEASE_SLACK, LEASED_START_WINDOW, WorkerTime};
    pub use crate::compat::refusals::NO_FREE_PORT;
    pub use crate::compat::release::infer_release;
    pub use crate::context::Lease;
    #[cfg(feature = "tokio")]
    pub use crate::driver::{
        HostReply, ListedNode, NameRecords, NamedStart, NodeList, Refreshed, TaskOrigin, WorkerFeed,
    };
    pub use crate::extensions::{EXTENSIONS_BYTES_MAX, Extension, ExtensionError, Extensions};
    pub use crate::ledger::{Ledger, Reservation};
    pub use crate::mask::Mask;
    pub use crate::named::{Progress, RecordedStart};
    pub use crate::observer::TaskObservation;
    pub use crate::ownership::WorkerHistory;
    pub use crate::secrets::{SECRET_BYTES_MAX, SecretRef, SecretValues, check_secret_name};
    pub use crate::task_queries::TaskUser;
    pub use crate::task_usage::TaskUsage;
    pub use crate::tasks::{SHUTDOWN_DELAY, TaskEndpoint};
}
