//! The parsers, formats and queries that several [operations](crate::api) and their front ends share.
//!
//! This module is only for crates of this workspace at the same version. Its API is not stable.

mod dedup;
mod driver_error;
mod error;
mod event;
mod exit_status;
mod health;
mod job;
mod job_file;
pub mod leaving;
mod merge;
#[cfg(any(feature = "process", feature = "docker"))]
mod output;
mod placement;
mod program;
mod resources;
#[cfg(test)]
mod samples;
mod signal_number;
mod since;
mod task_lookup;
mod task_name;
mod task_row;
mod wait_reason;
mod workers;

use phalanx::NodeStatus;
use serde_json::Value;

pub use phalanx_base::{TimeSpan, TimeSpanError};
pub use phalanx_commands::text::{
    MemoryLimit, Size, SizeError, distance, escape, nearest, plural, resource_entry, value_of,
};
pub(crate) use phalanx_commands::text::{check_memory_need, likely_meant};

pub use crate::audit::entry::time;
pub use crate::convert::class;
pub use dedup::Deduplicator;
pub use driver_error::driver_disabled;
pub use error::{ApiError, Code, code_of, told as reason_told};
pub use event::{EventView, event, event_name};
pub use exit_status::{Ending, UNJUDGED, exit_told_in};
pub use health::{has_health_check, health};
pub use job::{is_redacted, when};
pub use job_file::{JobFile, file_of, job_of, job_warnings};
#[cfg(feature = "docker")]
pub use job_file::{MountWord, PortWord, PullWord};
pub use merge::{Merge, ReorderBuffer, Window};
#[cfg(any(feature = "process", feature = "docker"))]
pub use output::{TaskLogEvent, Utf8Chunks, Why};
pub use placement::{By, Choice, Object, Percent, Preferred, Rank};
pub use program::program;
pub(crate) use resources::job_classes;
pub use resources::{ResourceView, ResourcesView};
pub use signal_number::signal_number;
pub use since::{Since, since};
pub use task_lookup::{ASKED_AT_ONCE_MAX, WorkerTasks, asked, find, query_workers, unlisted};
#[doc(hidden)]
pub use task_name::instance_name;
pub use task_name::{TaskName, TaskNameError, shown};
pub use task_row::Row;
pub(crate) use wait_reason::pause_reason;
pub use wait_reason::{Waits, reason, reasons};
pub use workers::{Workers, class_of};

/// Formats a node status as a single hyphenated word, such as `not-connected`.
pub fn word(status: NodeStatus) -> String {
    status.to_string().replace(' ', "-")
}

/// Merges the keys of the JSON object `more` into the JSON object `value`.
pub fn add(value: &mut Value, more: Value) {
    if let (Value::Object(value), Value::Object(more)) = (value, more) {
        value.extend(more);
    }
}

/// Returns `bytes` in hexadecimal, or `None` if they are valid UTF-8.
pub fn hex(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).is_err().then(|| phalanx_base::hex::encode(bytes))
}
