//! JSON views of cluster events.

use phalanx::Boot;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::exit_status::{Ending, exit_told_in};
use super::{add, hex, time, word};
use crate::api::nodes::InstanceView;
use crate::{EventKind, TaskTold, ToldEvent};

/// A cluster event. Its other keys depend on its type, and usually include `node`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct EventView {
    /// The event's sequence number on the reporting node.
    number: u64,
    time: String,
    /// The type of the event, such as `task-started`.
    event: &'static str,
    /// The node that reported the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    told_by: Option<String>,
    #[serde(flatten)]
    details: Map<String, Value>,
}

impl From<&ToldEvent> for EventView {
    fn from(event: &ToldEvent) -> Self {
        let details = if let Value::Object(details) = details(&event.kind) { details } else { Map::new() };
        let (number, time) = (event.number, time(event.unix_ms));
        Self { number, time, event: event_name(&event.kind), told_by: None, details }
    }
}

impl EventView {
    /// Returns the view of an event that `reporter` has reported.
    ///
    /// Set `is_merged` when events from several nodes are shown together. A `node` key is then added if the
    /// view has none. It names the sender for a user event, and the reporting node for any other.
    #[must_use]
    pub fn reported(reporter: &Boot, event: &ToldEvent, is_merged: bool) -> Self {
        let mut view = Self { told_by: Some(reporter.node.to_string()), ..event.into() };
        if is_merged {
            let node = if let EventKind::User { from, .. } = &event.kind { from } else { &reporter.node };
            view.details.entry("node").or_insert_with(|| node.as_str().into());
        }
        view
    }
}

/// Returns the JSON view of an event, without its reporting node.
pub fn event(event: &ToldEvent) -> Value {
    json!(EventView::from(event))
}

/// Returns the keys that depend on an event's type.
fn details(kind: &EventKind) -> Value {
    let boot =
        |boot: &phalanx::Boot| json!({"node": boot.node.as_str(), "generation": boot.generation.to_string()});
    match kind {
        EventKind::Joined { node, address } => {
            let mut joined = boot(node);
            add(&mut joined, json!({"address": address.as_ref().map(ToString::to_string)}));
            joined
        }
        EventKind::Up(node)
        | EventKind::Suspect(node)
        | EventKind::Down(node)
        | EventKind::Left(node)
        | EventKind::Removed(node) => boot(node),
        EventKind::RosterUpdated { version } => json!({"version": version}),
        EventKind::Worker { node, status, hosted } => json!({
            "node": node.as_str(), "status": word(*status), "hosted": hosted.map(|fence| fence.0),
        }),
        EventKind::Labelled { node } => json!({"node": node.as_str()}),
        EventKind::Redelivered { count } | EventKind::Missed { count } => json!({"count": count}),
        EventKind::MassFailure { lost, known } => json!({"lost": lost, "known": known}),
        EventKind::User { from, name, payload } => {
            let mut user = json!({"from": from.as_str(), "name": name});
            add(
                &mut user,
                json!({ "payload": std::str::from_utf8(payload).ok(), "payload_hex": hex(payload) }),
            );
            user
        }
        EventKind::Gap { after } => json!({"after": after}),
        EventKind::PartitionSuspected { away } => {
            json!({"away": away.iter().map(|node| node.as_str()).collect::<Vec<_>>()})
        }
        EventKind::Job { job, attempt, node, what, reason } => {
            let node = node.as_ref().map(|node| node.as_str());
            let view = json!({"job": job, "attempt": attempt, "node": node, "what": what, "reason": reason});
            with_exit(view, reason)
        }
        EventKind::TaskStarted(task) => task_json(task),
        EventKind::TaskStopped { task, state, reason } => {
            let (mut stopped, status) = (task_json(task), Ending::told(&task.class, *state, reason));
            add(&mut stopped, json!({"state": status.state, "reason": status.words}));
            with_exit(stopped, &status.words)
        }
        EventKind::Expelled
        | EventKind::PartitionOccurred
        | EventKind::PartitionHealed
        | EventKind::PartitionEnded
        | EventKind::MassFailureEnded => Value::Object(Map::new()),
    }
}

/// Adds the exit code and signal that `description` contains to a JSON view.
fn with_exit(mut view: Value, description: &str) -> Value {
    add(&mut view, exit_told_in(description));
    view
}

fn task_json(task: &TaskTold) -> Value {
    json!({
        "node": task.node.as_str(),
        "task": task.task,
        "class": task.class,
        "instance": task.instance.as_ref().map(InstanceView::from),
    })
}

/// Returns the name of an event type in JSON, such as `task-started`.
pub fn event_name(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::Joined { .. } => "joined",
        EventKind::Up(_) => "up",
        EventKind::Suspect(_) => "suspect",
        EventKind::Down(_) => "down",
        EventKind::Left(_) => "left",
        EventKind::Removed(_) => "removed",
        EventKind::Expelled => "expelled",
        EventKind::PartitionOccurred => "partition-occurred",
        EventKind::PartitionHealed => "partition-healed",
        EventKind::PartitionSuspected { .. } => "partition-suspected",
        EventKind::PartitionEnded => "partition-ended",
        EventKind::RosterUpdated { .. } => "roster-updated",
        EventKind::Worker { .. } => "worker",
        EventKind::Labelled { .. } => "labelled",
        EventKind::Redelivered { .. } => "redelivered",
        EventKind::MassFailure { .. } => "mass-failure",
        EventKind::MassFailureEnded => "mass-failure-ended",
        EventKind::User { .. } => "user",
        EventKind::Missed { .. } => "missed",
        EventKind::Gap { .. } => "gap",
        EventKind::Job { .. } => "job",
        EventKind::TaskStarted(_) => "task-started",
        EventKind::TaskStopped { .. } => "task-stopped",
    }
}
