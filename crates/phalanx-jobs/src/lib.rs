#![doc = include_str!("../README.md")]
// Without the I/O drivers, nothing calls the handlers. The cores and the traits that users implement still
// compile.
#![cfg_attr(not(feature = "tokio"), allow(dead_code))]

mod admission;
mod any_error;
mod attempt_lease;
mod attempts;
mod call_map;
mod carrier;
mod class;
mod class_macro;
mod codec;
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
pub mod wire;
mod worker;
mod worker_drain;

use phalanx_base::extensions;

pub use any_error::AnyError;
pub use attempts::CallOptions;
pub use carrier::{Carrier, CarrierLost, FrameSink, FrameSource, Stream};
pub use class::{CLASS_NAME_BYTES_MAX, JOB_CLASSES_MAX, JobClass, Nothing, Payload};
#[doc(hidden)]
pub use class_macro::check_class_name;
pub use compat::{
    ClientQuestions, DataQuestions, MetricsQuestions, OperatorQuestions, PassportQuestions, ShareQuestions,
    TopicQuestions,
};
pub use config::{
    CLAIM_RETRY, Config, DISCONNECT_GRACE, LINGER, LOST_PROXY_KEPT, OFFER_MARGIN, OFFER_RETRY, OWNER_HELD_MIN,
};
pub use context::{BlockingPanicked, CommandReply, EmitError, RequestContext, Signal, TaskContext};
pub use control::{
    BLOCKED_NAMED_MAX, BlockReason, Blocked, ControlEvent, DrainProgress, Forgotten, Handle, LinkEnd,
    LossCounts, MASS_KNOWN_MIN, MASS_WINDOW, MISSED_TASKS_MAX, MassChange, MassFailure, MissedTask,
    MissedWorker, Proxy, ProxyCall, ShardCore, WorkerLink,
};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use counts::RequestCounts;
pub use counts::{CallCounts, ControlCounts, Durations, HandoverCounts, TransferCounts, WorkerCounts};
#[cfg(feature = "tokio")]
pub use driver::{
    Accepted, ControlConfig, ControlService, Dial, Drain, DrainOptions, EncodedTask, Ended, Fetch, Gateway,
    GatewayGuard, GatewayUse, GossipStream, KEPT_TIMEOUT, MetadataStream, NewsStream, NodeSummary, Nodes,
    OperationError, TaskHandle, TaskUse, Tasks, WorkerChange, WorkerHandle, WorkerInfo, WorkerService,
    WorkerSettings, WorkerView, accept,
};
pub use events::{
    Cursor, EVENTS_IN_FLIGHT_BYTES_MAX, EVENTS_IN_FLIGHT_MAX, Entry, LOGS_MAX, Log, Outbox, Received,
};
pub use exit_status::TaskEnding;
pub use handler::{EventContext, EventHandler, JobHandler, Kept};
pub use handler_fn::{EventFn, RequestAndTaskFn, RequestFn, TaskFn, event_fn, request_fn, task_fn};
pub use instances::{ENDED_INSTANCES_MAX, InstanceTable, Predecessors};
pub use json::Json;
pub use ledger::ResourceUsage;
pub use lifecycle::{EndSummary, TaskState};
pub use observer::{NoObserver, Observation, Observer};
pub use operations::{
    ENDED_TASKS_PAGE_MAX, EndedTask, NodeInfo, Operation, OperationReply, Operations, STOPPING_NAMED_MAX,
    StopProgress, StoppingTask, TASKS_PAGE_MAX, TaskDetails, TaskInfo,
};
pub use outcome::{CallError, Cap, Outcome, REASON_TEXT_BYTES_MAX, Reason, TaskEnd, TaskError};
pub use ownership::{
    Acting, Arbiter, Dialled, Directory, Finder, FinderConfig, GIVING_PAUSE, GIVING_STEP_MAX, Handover,
    Holding, MOVES_IN_FLIGHT_MAX, MOVES_PER_SECOND, NoDirectory, Owners, Pacer, Present, Stage, Step,
    Steward, Target, Verdict,
};
pub use started_calls::{Begun, BegunTable, CALLERS_MAX, ENDED_BYTES_MAX, ENDED_CALLS_MAX};
/// A deprecated alias of [`Handover`].
#[deprecated(since = "0.1.4", note = "renamed to `Handover`")]
pub type Giving = Handover;
pub use payload::{PayloadError, check_payload};
pub use phalanx_base::{Spawn, TraceParent, Work};
pub use program_exit::ProgramExit;
pub use registry::{EventHandlers, JobHandlers, RegisterError};
/// A deprecated alias of [`JobHandlers`].
#[deprecated(since = "0.1.3", note = "renamed to `JobHandlers`")]
pub type Jobs = JobHandlers;
pub use pinned_input::Shelf;
/// A deprecated alias of [`LinkNumber`].
#[deprecated(since = "0.1.4", note = "renamed to `LinkNumber`")]
pub use session::LinkNumber as LinkId;
pub use session::{Admitted, LinkNumber, Session, SessionLink, SessionTimeout, Side, Violation};
pub use spans::{Span, SpanInfo, SpanKind, Tracer, current_trace};
pub use task_logs::{LOG_BYTES_MAX, LOG_LINE_BYTES_MAX, LOG_LINES_MAX};
pub use task_queries::{
    HealthQuestions, PROGRAM_BYTES_MAX, TaskAnswer, TaskNote, TaskQuestion, TaskQuestions,
};
pub use tasks::{
    COMMANDS_MAX, END_HEARD_MAX, ENDED_OUTPUT_BYTES_MAX, ENDED_TASKS_MAX, TaskStart, TaskTable, Waiting,
    Watch,
};
pub use transfer::{OutgoingTransfer, Transfer, TransferError};
pub use transmit::Transmit;
pub use worker::{SUPERSEDED_GRACE, WorkerCore, WorkerEvent, WorkerIdentity};
#[doc(hidden)]
pub use worker_drain::DrainKind;

/// Items for the other crates of Phalanx. They are not a supported API and can change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::admission::Admission;
    pub use crate::attempt_lease::{FencingToken, LEASE_SLACK, LEASED_START_WINDOW, WorkerTime};
    pub use crate::compat::refusals::NO_FREE_PORT;
    pub use crate::compat::release::infer_release;
    pub use crate::context::Lease;
    #[cfg(feature = "tokio")]
    pub use crate::driver::{ListedNode, NodeList, Refreshed, TaskOrigin, WorkerFeed};
    pub use crate::extensions::{EXTENSIONS_BYTES_MAX, Extension, ExtensionError, Extensions};
    pub use crate::ledger::{Ledger, Reservation};
    pub use crate::secrets::{SECRET_BYTES_MAX, SecretRef, SecretValues, check_secret_name};
    pub use crate::task_queries::TaskUser;
    pub use crate::task_usage::TaskUsage;
    pub use crate::tasks::{SHUTDOWN_DELAY, TaskEndpoint};
}
