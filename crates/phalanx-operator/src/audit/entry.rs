//! One line of the audit log: who did what, from where, to which object, and with what result.
//!
//! A line is written before the operation starts. Its tail has a fixed length, so that it can be overwritten
//! in place once the result is known.

use std::time::{Duration, UNIX_EPOCH};

use phalanx::NodeId;
use serde::{Deserialize, Serialize};

/// The maximum length of the object name in a line, in bytes.
const OBJECT_BYTES_MAX: usize = 256;

/// The result of an audited operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AuditResult {
    /// The operation started, but its outcome is unknown: the node stopped first, or the caller did not wait
    /// for it.
    Unknown,
    /// The operation succeeded.
    Done,
    /// The operation failed.
    Failed,
    /// The operator was not permitted to perform the operation.
    Denied,
}

impl AuditResult {
    /// Returns the result's name as it appears in the log, such as `denied`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Denied => "denied",
        }
    }
}

/// An entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditEntry {
    /// The time of the operation, in milliseconds since the Unix epoch by the node's clock.
    pub unix_ms: u64,
    /// The operator who made the request. This is the name in the operator's certificate, or `secret` if the
    /// operator authenticated with the cluster's secret, or `uid:` followed by the ID of a local user.
    pub who: String,
    /// The origin of the request: a network address, or `socket` for the local socket.
    pub from: String,
    /// The name of the operation, such as `remove_job`.
    pub action: String,
    /// The object of the operation, such as a job name. `None` if the entry aggregates several operations.
    pub object: Option<String>,
    /// The number of operations that the entry aggregates.
    pub count: u32,
    /// The result of the operation, or the worst result if the entry aggregates several.
    pub result: AuditResult,
}

/// An operation to record in the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuditEvent {
    pub(crate) who: String,
    pub(crate) from: String,
    pub(crate) action: &'static str,
    pub(crate) object: String,
    /// Whether the operation is a call to a worker. Calls are frequent and rarely of interest, so they go to
    /// the application's log at debug level, unless they are denied.
    pub(crate) is_call: bool,
}

/// The JSON fields of a line, in file order.
#[derive(Serialize, Deserialize)]
struct Line {
    time: String,
    who: String,
    from: String,
    action: String,
    object: Option<String>,
    #[serde(default = "one")]
    count: u32,
    result: AuditResult,
}

fn one() -> u32 {
    1
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 time in UTC.
#[cfg_attr(not(feature = "json"), expect(unreachable_pub, reason = "only the operations export it"))]
pub fn time(unix_ms: u64) -> String {
    // Cap the time at the end of the year 9999. The formatter supports no later year, and such a clock is
    // wrong anyway.
    const YEAR_9999_MS: u64 = 253_402_300_799_000;
    let moment = UNIX_EPOCH + Duration::from_millis(unix_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_millis(moment).to_string()
}

/// Formats the first part of an audit log line. This part stays the same when the line is updated later.
pub(super) fn head(unix_ms: u64, event: &AuditEvent, is_shared: bool) -> String {
    let object = &event.object[..event.object.floor_char_boundary(OBJECT_BYTES_MAX)];
    let object = if is_shared { serde_json::Value::Null } else { object.into() };
    let text = |text: &str| serde_json::Value::from(text);
    format!(
        "{{\"time\":\"{}\",\"who\":{},\"from\":{},\"action\":{},\"object\":{object}",
        time(unix_ms),
        text(&event.who),
        text(&event.from),
        text(event.action),
    )
}

/// Formats the count and result at the end of an audit log line. They are later overwritten in place, so the
/// text has the same length for every count and result.
pub(super) fn tail(count: u32, result: AuditResult) -> String {
    let result = format!("\"{}\"}}", result.as_str());
    format!(",\"count\":{count:>10},\"result\":{result:<10}\n")
}

impl AuditEntry {
    /// Parses a line of a log file. Returns `None` if the line is truncated or in a newer format.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let Line { time, who, from, action, object, count, result } = serde_json::from_slice(line).ok()?;
        let moment = humantime::parse_rfc3339(&time).ok()?.duration_since(UNIX_EPOCH).ok()?;
        let unix_ms = u64::try_from(moment.as_millis()).ok()?;
        Some(Self { unix_ms, who, from, action, object, count, result })
    }
}

/// A query for a node's audit log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct AuditQuery {
    /// The time of the earliest entry to return, in milliseconds since the Unix epoch.
    pub(crate) since_unix_ms: u64,
    /// The operator whose entries to return, or `None` for all operators.
    pub(crate) who: Option<String>,
    /// The cursor from the previous page: a file number and a byte offset in that file.
    pub(crate) after: Option<(u64, u64)>,
}

/// One page of a node's audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuditPage {
    pub(crate) node: NodeId,
    pub(crate) entries: Vec<AuditEntry>,
    /// The cursor for the next page, or `None` at the end of the log.
    pub(crate) next: Option<(u64, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_json_with_a_fixed_length_tail() {
        let event = AuditEvent {
            who: "night".into(),
            from: "10.0.0.7:5".into(),
            action: "remove_job",
            object: "a \"b\"\n".into(),
            is_call: false,
        };
        let results = [AuditResult::Unknown, AuditResult::Done, AuditResult::Failed, AuditResult::Denied];
        let lengths: Vec<usize> = results.iter().map(|result| tail(1, *result).len()).collect();
        assert!(
            lengths.iter().all(|length| *length == tail(u32::MAX, AuditResult::Done).len()),
            "{lengths:?}"
        );
        let line = head(1_700_000_000_123, &event, false) + &tail(1, AuditResult::Done);
        assert_eq!(line.lines().count(), 1);
        assert!(line.starts_with(r#"{"time":"2023-11-14T22:13:20.123Z","who":"night","from":"10.0.0.7:5","#));
        let read = AuditEntry::parse(line.as_bytes()).unwrap();
        assert_eq!((read.unix_ms, read.object.as_deref()), (1_700_000_000_123, Some("a \"b\"\n")));
        assert_eq!((read.count, read.result), (1, AuditResult::Done));
        let several = head(0, &event, true) + &tail(70_000, AuditResult::Failed);
        let read = AuditEntry::parse(several.as_bytes()).unwrap();
        assert_eq!((read.object, read.count), (None, 70_000));
        assert_eq!(AuditEntry::parse(&line.as_bytes()[..40]), None);
    }
}
