//! Shared test fixtures: in-process clusters on real sockets, and a job class whose behavior the test
//! controls.
//!
//! A test starts a [`Cluster`] and sends its workers [`Probe`] requests and tasks. It then checks the
//! responses, the [`Record`] of events that control nodes handled, and the [`Ledger`] of work that workers
//! started. Tests wait for conditions with a deadline instead of sleeping.

#![allow(missing_debug_implementations, reason = "only tests use these types")]

mod cluster;
mod ledger;
mod logs;
mod meeting;
mod probe;
mod program;
mod record;
mod relay;
mod shared;
mod story;
mod wait;

pub use cluster::{CLUSTER_NAME, Cluster, OWN_ADDRESS};
pub use ledger::Ledger;
pub use logs::logs;
pub use meeting::{Meeting, Minutes};
pub use probe::{
    FetchMode, Probe, ProbeCommand, ProbeError, ProbeEvent, ProbeHandler, ProbeReply, ProbeRequest, Work,
    content,
};
pub use program::program;
pub use record::{EntryKind, Record, RecordEntry, Recorder};
pub use relay::Relay;
pub use shared::shared;
pub use story::{Story, StoryHandler, StoryRequest, StoryTask};
pub use wait::{DEADLINE, first, known_result, soon, until, within};

// Only the test `released` uses the simulator, but a dev-dependency cannot be optional.
#[cfg(feature = "released")]
use phalanx_sim as _;
