//! The JSON views that the CLI prints with `-o json` and the HTTP API returns, and the queries that collect
//! their data.
//!
//! This module is only for crates of this workspace at the same version. The JSON is stable across versions,
//! but the Rust API is not.

pub mod data;
mod dedup;
mod error;
mod event;
mod exit_status;
mod explanation;
mod findings;
mod health;
mod job;
mod job_file;
mod label_change;
pub mod leaving;
mod merge;
mod node;
#[cfg(any(feature = "process", feature = "docker"))]
mod output;
mod parse;
mod placement;
mod program;
#[cfg(test)]
mod samples;
mod signal_number;
mod since;
mod size;
mod status;
mod suggestion;
mod task;
mod task_lookup;
mod task_name;
mod task_row;
mod topics;
mod wait_reason;
mod workers;

use std::time::{Duration, UNIX_EPOCH};

use phalanx::{ClassId, NodeStatus};
use serde_json::Value;

pub use phalanx_base::{TimeSpan, TimeSpanError};

pub use self::task::{ended_form, until_ended};
pub use dedup::Repeats;
pub use error::{Code, Trouble, code_of, told as reason_told};
pub use event::{event, event_name, told_event};
pub use exit_status::{Ending, UNJUDGED, exit_told_in};
pub use explanation::{explanation, ordered, place};
pub use findings::{finding, gather};
pub use health::{health, health_words};
pub use job::{Ages, ages, job, job_row, jobs, when};
pub use job_file::{JobFile, file_of, job_of};
#[cfg(feature = "docker")]
pub use job_file::{MountWord, PortWord, PullWord};
pub use label_change::{ChangeError, LabelChange};
pub use merge::{Merge, Window};
pub use node::{Known, Rows, details, joined, last_seen, node, role, rows, usage};
#[cfg(any(feature = "process", feature = "docker"))]
pub use output::{Why, chunk_form, exit_form, gap_form};
pub use parse::value_of;
pub use placement::{By, Choice, Object, Percent, Preferred, Rank};
pub use program::program;
pub use signal_number::signal_number;
pub use since::{Since, since};
pub use size::{Size, SizeError};
pub use status::status;
pub use suggestion::{distance, nearest};
pub use task::{more, state, task};
pub use task_lookup::{ASKED_AT_ONCE_MAX, Listed, Which, asked, find, list, rows_of};
#[doc(hidden)]
pub use task_name::instance_name;
pub use task_name::{TaskName, TaskNameError, shown};
pub use task_row::{Row, task_row, tasks};
pub use topics::{Filters, filters, message, qos_number, topics};
pub use wait_reason::{Waits, reason, reasons};
pub use workers::{Workers, class_of};

/// Formats a node status as a single hyphenated word, such as `not-connected`.
pub fn word(status: NodeStatus) -> String {
    status.to_string().replace(' ', "-")
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 time in UTC.
pub fn time(unix_ms: u64) -> String {
    // Cap the time at the end of the year 9999. The formatter supports no later year, and such a clock is
    // wrong anyway.
    const YEAR_9999_MS: u64 = 253_402_300_799_000;
    let moment = UNIX_EPOCH + Duration::from_millis(unix_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_millis(moment).to_string()
}

/// Merges the keys of the JSON object `more` into the JSON object `value`.
pub fn add(value: &mut Value, more: Value) {
    if let (Value::Object(value), Value::Object(more)) = (value, more) {
        value.extend(more);
    }
}

/// Returns `bytes` in hexadecimal, or `None` if they are valid UTF-8.
pub fn hex(bytes: &[u8]) -> Option<String> {
    match std::str::from_utf8(bytes) {
        Ok(_) => None,
        Err(_) => Some(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
    }
}

/// Formats a job class as `name/version`.
pub fn class(class: &ClassId) -> String {
    format!("{}/{}", class.name, class.version)
}
