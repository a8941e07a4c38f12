//! JSON views of nodes, which combine a node's worker, control node and missing-worker records.

use std::collections::BTreeMap;

use phalanx::{Instance, JobClass, NodeId, NodeStatus, Usage};
use phalanx_jobs::OperatorQuestions;
use serde_json::{Value, json};

use super::status::member;
use super::{add, time, word};
use crate::{Joined, Member, MissingNode, Node, NodeDetails, Nodes};

/// The records of each node of a cluster, by name.
pub type Rows<'a> = BTreeMap<&'a NodeId, Known<'a>>;

/// Joins the worker, control node and missing-worker lists by node name.
pub fn rows<'a>(nodes: &'a Nodes, members: &'a [Member], missing: &'a [MissingNode]) -> Rows<'a> {
    // The workers are sorted, so the map is built in linear time.
    let known = |node: &'a Node| (&node.node, Known { worker: Some(node), ..Known::default() });
    let mut rows: Rows<'a> = nodes.nodes.iter().map(known).collect();
    for member in members {
        rows.entry(&member.node.node).or_default().member = Some(member);
    }
    for worker in missing {
        let row = rows.entry(&worker.node).or_default();
        // The worker may have returned since it was listed as missing.
        row.missing = Some(worker).filter(|_| row.worker.is_none() && row.member.is_none());
    }
    rows
}

/// The records of one node: as a hosted worker, as a control node, and as a missing worker.
#[derive(Debug, Clone, Copy, Default)]
pub struct Known<'a> {
    /// The node's worker record, if a control node hosts it.
    pub worker: Option<&'a Node>,
    /// The node's membership record, if it is a control node.
    pub member: Option<&'a Member>,
    /// The node's last known state, if it disconnected without leaving gracefully.
    pub missing: Option<&'a MissingNode>,
}

impl<'a> Known<'a> {
    /// Returns the node's name if it is a control node that does not support forwarded operator requests,
    /// such as one of version 0.1.1. Such a node is recognized by its job classes.
    pub fn earlier_control(&self) -> Option<&'a NodeId> {
        let (worker, _) = (self.worker?, self.member?);
        let is_supported =
            worker.classes.iter().any(|class| class.split('/').next() == Some(OperatorQuestions::NAME));
        (!is_supported).then_some(&worker.node)
    }

    /// Returns the node's state as a keyword. For a worker, this is its status. Otherwise it is the node's
    /// liveness as a control node, or else `not-connected` if the node is a missing worker.
    pub fn state(&self) -> Option<String> {
        let hosted = self.worker.map(|worker| word(worker.status));
        let member = || self.member.map(|member| member.liveness.as_str().to_owned());
        hosted.or_else(member).or_else(|| self.missing.map(|_| word(NodeStatus::NotConnected)))
    }
}

/// Returns the JSON view of a node, with its worker, control node and last-seen details.
pub fn node(known: Known<'_>) -> Value {
    let Known { worker, member: as_member, missing } = known;
    // A worker that has returned may briefly still be recorded as missing.
    let missing = missing.filter(|_| worker.is_none());
    let name = worker.map(|node| &node.node).or(as_member.map(|member| &member.node.node));
    let name = name.or(missing.map(|missing| &missing.node));
    json!({
        "node": name.map(|name| name.as_str()),
        "role": role(as_member),
        "state": known.state(),
        "since": missing.map(|missing| time(missing.since_unix_ms)),
        "last_seen": missing.map(last_seen),
        "worker": worker.map(|node| json!({
            "generation": node.generation.to_string(),
            "status": word(node.status),
            "owner": node.owner.as_str(),
            "fence": node.fence.0,
            "tasks": node.tasks,
            "labels": node.labels.to_string(),
            "classes": node.classes,
            "usage": usage(&node.usage),
        })),
        "control": as_member.map(member),
    })
}

/// Returns the JSON view of a missing worker's last known state, with the keys that connected nodes have
/// under `worker`.
pub fn last_seen(missing: &MissingNode) -> Value {
    json!({
        "generation": missing.generation.to_string(),
        "owner": missing.owner.as_str(),
        "fence": missing.fence.0,
        "tasks": missing.tasks,
        "labels": missing.labels.to_string(),
        "classes": missing.classes,
        "running": missing.running.iter().map(|task| json!({
            "task": task.task,
            "class": task.class,
            "instance": instance(task.instance.as_ref()),
        })).collect::<Vec<_>>(),
    })
}

/// Returns the JSON view of a task's job, instance and attempt, or null if it has none.
pub(super) fn instance(instance: Option<&Instance>) -> Value {
    instance.map_or(
        Value::Null,
        |instance| json!({"job": instance.job(), "name": instance.name(), "attempt": instance.attempt()}),
    )
}

/// Returns the JSON view of a worker's resource usage in percent. Unreported values are null.
pub fn usage(usage: &Usage) -> Value {
    json!({
        "memory_percent": usage.memory_percent,
        "cpu_percent": usage.cpu_percent,
        "load_percent": usage.load_percent,
        "disk_percent": usage.disk_percent,
    })
}

/// Returns `control` if the node has a membership record, and otherwise `worker`.
pub fn role(as_member: Option<&Member>) -> &'static str {
    if as_member.is_some() { "control" } else { "worker" }
}

/// Returns the JSON view of a node's details, including its tasks and version.
pub fn details(details: &NodeDetails, missing: Option<&MissingNode>) -> Value {
    let mut value = node(Known { worker: details.worker.as_ref(), member: details.member.as_ref(), missing });
    if let (Some(lost), true) = (details.lost, value["state"].is_null()) {
        value["state"] = word(lost).into();
    }
    add(
        &mut value,
        json!({
            "node": details.node.as_str(),
            "lost": details.lost.map(word),
            "version": details.version,
            "tasks": details.tasks.iter().map(|task| json!({"task": task.task, "class": task.class})).collect::<Vec<_>>(),
            "error": details.error,
        }),
    );
    value
}

/// Returns the JSON view of the outcome of joining one address.
pub fn joined(joined: &Joined) -> Value {
    let (node, error) = match &joined.outcome {
        Ok(node) => (Some(node.as_str()), None),
        Err(error) => (None, Some(error)),
    };
    json!({"address": joined.address.to_string(), "node": node, "error": error})
}
