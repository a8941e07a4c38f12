//! The JSON views of nodes.

use phalanx::{Instance, Labels, Usage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::batches::WorkerItemView;
use crate::api::cluster::MemberView;
use crate::api::{NodeRecords, Text};
use crate::forms::{ResourcesView, job_classes, time, word};
use crate::{MissingNode, NodeDetails};

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    pub node: String,
    /// `control` or `worker`.
    pub role: String,
    pub state: Option<String>,
    /// The time since which a worker is missing.
    pub since: Option<String>,
    pub last_seen: Option<LastSeen>,
    pub worker: Option<WorkerView>,
    pub control: Option<MemberView>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerView {
    pub generation: String,
    pub status: String,
    pub owner: String,
    pub fence: u64,
    pub tasks: u32,
    pub labels: Text<Labels>,
    pub classes: Vec<String>,
    pub usage: UsageView,
}

/// A worker's resource usage. Unreported values are null.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UsageView {
    pub memory_percent: Option<u8>,
    pub cpu_percent: Option<u8>,
    pub load_percent: Option<u8>,
    pub disk_percent: Option<u8>,
}

/// The last known state of a missing worker.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LastSeen {
    pub generation: String,
    pub owner: String,
    pub fence: u64,
    pub tasks: Option<u32>,
    pub labels: Text<Labels>,
    pub classes: Vec<String>,
    pub running: Vec<LastSeenTask>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LastSeenTask {
    pub task: Option<String>,
    pub class: String,
    pub instance: Option<InstanceView>,
}

/// The job, instance and attempt that a task belongs to.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct InstanceView {
    pub job: String,
    pub name: String,
    pub attempt: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeDescription {
    #[serde(flatten)]
    pub node: NodeView,
    /// The status of a worker that is no longer hosted.
    pub lost: Option<String>,
    pub version: Option<String>,
    pub tasks: Vec<NodeTask>,
    /// The running batch items. Absent if they are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<WorkerItemView>>,
    #[serde(default, skip_serializing_if = "ResourcesView::is_empty")]
    pub resources: ResourcesView,
    /// The programs that the node's configuration allows. Absent if they are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub programs: Option<Vec<String>>,
    /// Why the worker's version and tasks are absent.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeTask {
    pub task: String,
    pub class: String,
}

impl From<NodeRecords<'_>> for NodeView {
    fn from(records: NodeRecords<'_>) -> Self {
        let NodeRecords { worker, member, missing } = records;
        // A worker that has returned may briefly still be recorded as missing.
        let missing = missing.filter(|_| worker.is_none());
        let name = worker.map(|node| &node.node).or(member.map(|member| &member.node.node));
        Self {
            node: name.or(missing.map(|missing| &missing.node)).map(ToString::to_string).unwrap_or_default(),
            role: if member.is_some() { "control" } else { "worker" }.to_owned(),
            state: records.state(),
            since: missing.map(|missing| time(missing.since_unix_ms)),
            last_seen: missing.map(LastSeen::from),
            worker: worker.map(|node| WorkerView {
                generation: node.generation.to_string(),
                status: word(node.status),
                owner: node.owner.to_string(),
                fence: node.fence.0,
                tasks: node.tasks,
                labels: Text(node.labels.clone()),
                classes: job_classes(&node.classes),
                usage: UsageView::from(&node.usage),
            }),
            control: member.map(MemberView::from),
        }
    }
}

impl From<&Usage> for UsageView {
    fn from(&Usage { memory_percent, cpu_percent, load_percent, disk_percent }: &Usage) -> Self {
        Self { memory_percent, cpu_percent, load_percent, disk_percent }
    }
}

impl From<&MissingNode> for LastSeen {
    fn from(missing: &MissingNode) -> Self {
        let running = missing.running.iter().map(|task| LastSeenTask {
            task: task.task.clone(),
            class: task.class.clone(),
            instance: task.instance.as_ref().map(InstanceView::from),
        });
        Self {
            generation: missing.generation.to_string(),
            owner: missing.owner.to_string(),
            fence: missing.fence.0,
            tasks: missing.tasks,
            labels: Text(missing.labels.clone()),
            classes: job_classes(&missing.classes),
            running: running.collect(),
        }
    }
}

impl From<&Instance> for InstanceView {
    fn from(instance: &Instance) -> Self {
        Self { job: instance.job().to_owned(), name: instance.name().to_owned(), attempt: instance.attempt() }
    }
}

impl NodeDescription {
    #[must_use]
    pub fn new(details: NodeDetails, missing: Option<&MissingNode>) -> Self {
        let NodeDetails { node, worker, member, lost, tasks, error, version } = details;
        let view = NodeView::from(NodeRecords { worker: worker.as_ref(), member: member.as_ref(), missing });
        let lost = lost.map(word);
        Self {
            node: NodeView { node: node.to_string(), state: view.state.clone().or(lost.clone()), ..view },
            lost,
            version,
            tasks: tasks.into_iter().map(|task| NodeTask { task: task.task, class: task.class }).collect(),
            items: None,
            programs: None,
            resources: ResourcesView::default(),
            error,
        }
    }
}
