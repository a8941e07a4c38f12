#![doc = include_str!("../README.md")]

mod action;
mod backoff;
mod capacity;
mod check_history;
mod compat;
mod end;
mod event;
mod health;
mod instance;
mod job;
mod job_record;
mod job_state;
mod job_view;
mod listing_round;
mod moves;
mod name;
mod node;
mod nodes;
mod ownership;
mod placement;
mod policy;
mod reconcile;
mod record;
mod refusals;
mod restart;
mod rollout;
mod spec;
mod state;
mod supervisor;
mod text;

pub use action::Action;
pub use check_history::HEALTH_PAUSE;
#[doc(hidden)]
pub use compat::is_reverting;
pub use end::{End, EndKind, StartFailure, StartFailureKind};
/// Deprecated alias of [`JobEvent`].
#[deprecated(since = "0.1.3", note = "it is called `JobEvent`")]
pub use event::JobEvent as Event;
pub use event::{EVENTS_MAX, JobEvent, JobStatus};
pub use health::{HEALTH_IN_FLIGHT_MAX, HealthQuestion};
#[doc(hidden)]
pub use instance::LATE_START_MAX;
pub use job_record::{JobRecord, UpdateState};
pub use job_state::JobState;
pub use job_view::JobView;
pub use listing_round::ROUND_MIN;
pub use name::{Attempt, InstanceName, JobName, NameError, Tag};
pub use node::{Found, Listing, NodeReport};
pub use nodes::{LISTING_RETRY, LISTINGS_IN_FLIGHT_MAX, NODES_MAX};
pub use policy::{LostPolicy, PolicyError, RestartPolicy, RestartWhen, UpdatePolicy};
pub use reconcile::{ACTIONS_MAX, STARTS_IN_FLIGHT_MAX, STOP_AFTER_MARGIN, STOP_REPEAT, UNSEEN_GRACE};
pub use record::{EndedAttempt, InstanceRecord, Place, TaskName};
pub use spec::{Count, JobSpec, SpecError};
pub use state::InstanceState;
pub use supervisor::{JOBS_MAX, JobError, NODES_PAUSE, Supervisor};
pub use text::{LAST_LINES_BYTES_MAX, LAST_LINES_MAX, REASON_BYTES_MAX};
