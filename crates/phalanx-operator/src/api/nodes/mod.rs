//! Operations on single nodes, and the node list.

pub mod drain;
mod label_change;
pub mod programs;
mod resources;
pub mod storage;
mod views;

use std::ops::Bound;

use futures_util::future::join;
use phalanx::OperatorRole::Admin;
use phalanx::{Control, Labels, NodeId, Selector, WorkerHandle};
use phalanx_batch::internal::WorkerChange;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::label_change::LabelChange;
pub use self::views::{InstanceView, LastSeen, NodeDescription, NodeView, UsageView, WorkerView};
use super::{ApiOperation, Context, Entry, NodeRecords, Notice, Snapshot, Spec, Text};
use crate::forms::{ApiError, Code, ResourcesView, word};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListNodes>(),
    Entry::of::<DescribeNode>(),
    Entry::of::<resources::GetResources>(),
    Entry::of::<ReadyNode>(),
    Entry::of::<StandbyNode>(),
    Entry::of::<LabelNode>(),
    Entry::of::<ForgetNode>(),
    Entry::of::<storage::ListStorageWorkers>(),
    Entry::of::<storage::StoreOnNode>(),
];

/// List all nodes of the cluster, including missing workers, sorted by name.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListNodes {
    /// Only nodes whose labels match this selector, such as gpu && zone=a.
    pub r#where: Option<Text<Selector>>,
    /// Only nodes in this state, such as ready.
    pub status: Option<String>,
    /// Only workers that this control node hosts.
    pub owner: Option<Text<NodeId>>,
    /// The pagination cursor: only nodes that sort after this name.
    pub after: Option<Text<NodeId>>,
    /// The number of rows per page. Defaults to 100, and is at most 1000.
    pub limit: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeList {
    pub nodes: Vec<NodeView>,
    /// The control nodes that did not respond, so that their workers are not listed.
    pub silent: Vec<String>,
}

impl ApiOperation for ListNodes {
    const SPEC: Spec = Spec::get("list_nodes", "nodes");
    type Response = NodeList;

    async fn run(self, cx: &Context) -> Result<NodeList, ApiError> {
        let (list, page) = self.select(&*cx.snapshot().await?);
        cx.notify(page);
        Ok(list)
    }
}

impl ListNodes {
    /// Returns the requested page of a snapshot's nodes, and its position.
    #[must_use]
    pub fn select(&self, snapshot: &Snapshot) -> (NodeList, Notice) {
        let mut found = snapshot.records();
        found.retain(|_, records| self.matches(records));
        let begin = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = found.range::<&NodeId, _>((begin, Bound::Unbounded));
        let page = rest.by_ref().take(self.limit.unwrap_or(usize::MAX));
        let nodes: Vec<NodeView> = page.map(|(_, records)| (*records).into()).collect();
        let next = rest.next().and(nodes.last()).map(|last| last.node.clone());
        let silent = snapshot.nodes.silent.iter().map(ToString::to_string).collect();
        (NodeList { nodes, silent }, Notice::Page { total: Some(found.len()), next })
    }

    fn matches(&self, records: &NodeRecords<'_>) -> bool {
        let NodeRecords { worker, missing, .. } = records;
        let labels = worker.map(|worker| &worker.labels).or(missing.map(|missing| &missing.labels));
        let host = worker.map(|worker| &worker.owner).or(missing.map(|missing| &missing.owner));
        self.r#where.as_ref().is_none_or(|selector| labels.is_some_and(|labels| selector.matches(labels)))
            && self.owner.as_deref().is_none_or(|owner| host == Some(owner))
            && self.status.as_ref().is_none_or(|status| records.state().as_ref() == Some(status))
    }
}

/// Get a node's status, labels, resources and tasks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeNode {
    /// The name of the node.
    pub name: Text<NodeId>,
}

impl ApiOperation for DescribeNode {
    const SPEC: Spec = Spec::get("describe_node", "node");
    type Response = NodeDescription;

    async fn run(self, cx: &Context) -> Result<NodeDescription, ApiError> {
        let details = cx.node(self.name.0.clone()).await?;
        let missing = if details.lost.is_some() { cx.missing().await? } else { Vec::new() };
        let missing = missing.iter().find(|it| it.node == *self.name);
        let resources = ResourcesView::query(cx.calls().await.ok().as_ref(), details.worker.as_slice()).await;
        let resources = resources.into_values().next().unwrap_or_default();
        let items = match details.worker {
            Some(_) => super::batches::worker_items(cx, self.name.0).await,
            None => None,
        };
        let programs = match &details.worker {
            Some(worker) => programs::query(cx, worker).await,
            None => None,
        };
        Ok(NodeDescription { items, resources, programs, ..NodeDescription::new(details, missing) })
    }
}

/// Forgets a worker whose launcher has seen it end, so that its items run again at once. Returns `false` if it is
/// still connected.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportEndedWorker {
    pub name: Text<NodeId>,
    /// Whether only the connection has ended, which counts as no loss for the items.
    #[serde(default)]
    pub interrupted: bool,
}

impl ApiOperation for ReportEndedWorker {
    const SPEC: Spec = Spec::post("report_ended_worker", "node/ended", Admin).about("name");
    type Response = bool;

    async fn run(self, cx: &Context) -> Result<bool, ApiError> {
        let control = cx.control()?;
        if self.interrupted {
            control.batch_supply().note_interrupted(self.name.0.clone());
        }
        Ok(control.forget(&*self.name).await != phalanx::Forgotten::Connected)
    }
}

/// Make a worker accept tasks again, and cancel its drain.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadyNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatusChange {
    pub node: String,
    pub status: String,
}

impl ApiOperation for ReadyNode {
    const SPEC: Spec = Spec::post("ready_node", "node/ready", Admin).about("name");
    type Response = NodeStatusChange;

    async fn run(self, cx: &Context) -> Result<NodeStatusChange, ApiError> {
        let worker = cx.calls().await?.worker(&self.name.0);
        drain::remove_record(cx, &worker).await?;
        drain::cancel_everywhere(cx, &worker).await?;
        let status = worker.take_tasks().await?;
        cx.state.drains.cancel(&self.name);
        Ok(NodeStatusChange { node: self.name.to_string(), status: word(status) })
    }
}

/// Make a worker refuse new tasks. Running tasks continue.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StandbyNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
}

impl ApiOperation for StandbyNode {
    const SPEC: Spec = Spec::post("standby_node", "node/standby", Admin).about("name");
    type Response = NodeStatusChange;

    async fn run(self, cx: &Context) -> Result<NodeStatusChange, ApiError> {
        let status = cx.calls().await?.worker(&self.name.0).standby().await?;
        Ok(NodeStatusChange { node: self.name.to_string(), status: word(status) })
    }
}

/// Change a node's labels, permanently or until it restarts.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LabelNode {
    /// The name of the node.
    pub name: Text<NodeId>,
    /// NAME, KEY=VALUE or NAME;KEY=VALUE to set a label, and NAME- or NAME;KEY- to remove one.
    #[serde(default)]
    pub change: Vec<Text<LabelChange>>,
    /// Keep the change only until the node restarts.
    #[serde(default)]
    pub until_restart: bool,
    /// Remove all permanent label changes.
    #[serde(default)]
    pub reset: bool,
}

/// A node's new `labels`, or `reset` after a reset.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeLabels {
    pub node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labels: Option<Text<Labels>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset: Option<bool>,
}

impl ApiOperation for LabelNode {
    const SPEC: Spec = Spec::post("label_node", "node/label", Admin).audited_as("set_labels").about("name");
    type Response = NodeLabels;

    fn uses_records(&self) -> bool {
        self.reset || !self.until_restart
    }

    async fn run(self, cx: &Context) -> Result<NodeLabels, ApiError> {
        let (node, name) = (self.name.to_string(), self.name.0);
        if self.reset {
            cx.set_labels(name, None).await?;
            return Ok(NodeLabels { node, labels: None, reset: Some(true) });
        }
        if self.change.is_empty() {
            return Err(ApiError::usage("the parameter change is missing: add ?change=gpu, or ?reset=true"));
        }
        let worker = cx.calls().await?.worker(&name);
        let current = worker.labels().await?;
        if let (false, Ok(control)) = (self.until_restart, cx.control()) {
            let labels = change_atomically(control, &worker, &current, &self.change).await?;
            return Ok(NodeLabels { node, labels: Some(Text(labels)), reset: None });
        }
        let mut labels = changed(current, &self.change).map_err(ApiError::usage)?;
        if !self.until_restart {
            cx.set_labels(name, Some(without_markers(labels.clone()))).await?;
        } else if let Ok(control) = cx.control() {
            control.records().refresh().await;
            mark_override(&mut labels, &control.labels_of(&name).await.unwrap_or_default())?;
        }
        worker.set_labels(labels.clone()).await?;
        Ok(NodeLabels { node, labels: Some(Text(labels)), reset: None })
    }
}

fn changed(labels: Labels, changes: &[Text<LabelChange>]) -> Result<Labels, String> {
    changes.iter().try_fold(labels, |labels, change| change.apply(labels))
}

/// Marks temporary labels that contradict the permanent ones. Supervisors would otherwise assume that the worker
/// has yet to receive its permanent labels.
fn mark_override(labels: &mut Labels, permanent: &Labels) -> Result<(), ApiError> {
    labels.remove(Labels::OVERRIDDEN);
    if permanent.items().iter().any(|item| labels.item(item.name()) != Some(item)) {
        let marker = phalanx_base::Item::new(Labels::OVERRIDDEN).map_err(ApiError::failed)?;
        labels.update(marker).map_err(ApiError::usage)?;
    }
    Ok(())
}

/// Removes the labels that mark a drain or an override, which must not become permanent.
fn without_markers(mut labels: Labels) -> Labels {
    labels.remove(Labels::DRAINING);
    labels.remove(Labels::OVERRIDDEN);
    labels
}

/// Applies `changes` to a worker's permanent labels, or to its `current` ones if it has none. Returns the
/// worker's new labels, which include concurrent changes.
async fn change_atomically(
    control: &Control,
    worker: &WorkerHandle,
    current: &Labels,
    changes: &[Text<LabelChange>],
) -> Result<Labels, ApiError> {
    let change = |stored: Option<Labels>| {
        changed(stored.unwrap_or_else(|| current.clone()), changes).map(without_markers)
    };
    let stored = control.change_labels(worker.id(), change).await?;
    let mut stored = stored.map_err(ApiError::usage)?;
    // The worker's owner also applies the labels shortly. Setting them now makes the next request see them.
    loop {
        let mut labels = stored.clone();
        if let Some(drain) = current.item(Labels::DRAINING) {
            labels.update(drain.clone()).map_err(ApiError::usage)?;
        }
        worker.set_labels(labels.clone()).await?;
        // That call may have overwritten a later change.
        control.records().refresh().await;
        match control.labels_of(worker.id()).await {
            Some(latest) if latest != stored => stored = latest,
            _ => return Ok(labels),
        }
    }
}

/// Forget a disconnected worker that will not return, with its labels and its drain.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ForgetNode {
    /// The name of the worker.
    pub name: Text<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenNode {
    pub node: String,
    pub forgotten: bool,
}

impl ApiOperation for ForgetNode {
    const SPEC: Spec = Spec::post("forget_node", "node/forget", Admin).audited_as("forget").about("name");
    type Response = ForgottenNode;

    async fn run(self, cx: &Context) -> Result<ForgottenNode, ApiError> {
        let name = &self.name.0;
        let is_current = async {
            match cx.control() {
                Ok(control) => control.records().refresh().await,
                Err(_) => true,
            }
        };
        let (forgotten, is_current) = join(cx.forget(name.clone()), is_current).await;
        // A storage worker stays listed after the control nodes have stopped counting it as missing.
        if storage::is_listed(cx, name) && forgotten.as_ref().err().is_none_or(|it| it.code == Code::NotFound)
        {
            storage::change(cx, name, WorkerChange::Forget).await?;
            cx.warn(format!(
                "{name} was a storage worker, so files that only it has now count as lost; check with \
                 `phalanx doctor`, and run `phalanx node store {name}` if it returns"
            ));
        } else {
            forgotten?;
        }
        if !is_current {
            cx.warn(format!(
                "{name} keeps any permanent labels and persistent drain, because the cluster state has no quorum; \
                 once it has one, run `phalanx node label {name} --reset`, and forget a drained worker again"
            ));
        }
        Ok(ForgottenNode { node: self.name.to_string(), forgotten: true })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use phalanx::{Boot, Fence, Generation, NodeStatus, Usage};
    use serde_json::{Value, json};

    use super::*;
    use crate::api::parse;
    use crate::{Node, Nodes, Part, Status, WorkerStatus};

    fn node(number: usize) -> Node {
        Node {
            node: NodeId::new(&format!("worker-{number:05}")).unwrap(),
            generation: Generation::from_u64(0x1a29_8df1_ebba_28b0),
            owner: NodeId::new("control-1").unwrap(),
            fence: Fence(3),
            status: if number.is_multiple_of(10) { NodeStatus::Standby } else { NodeStatus::Ready },
            tasks: 3,
            labels: "core;group=a,zone;zone=b".parse().unwrap(),
            classes: ["process/1", "phalanx.node/1", "phalanx.tasks/1"].map(String::from).into(),
            usage: Usage { memory_percent: Some(41), cpu_percent: Some(7), ..Usage::default() },
        }
    }

    #[test]
    fn page_of_ten_thousand_nodes_is_small_and_paginates() {
        let status = Status {
            cluster: "media".to_owned(),
            node: Boot { node: "w".parse().unwrap(), generation: Generation::from_u64(1) },
            listen: ([127, 0, 0, 1], 1).into(),
            version: String::new(),
            ready: true,
            explanation: String::new(),
            part: Part::Worker(WorkerStatus { status: NodeStatus::Ready, owner: None }),
        };
        let nodes = Nodes { nodes: (0..10_000).map(node).collect(), silent: Vec::new() };
        let snapshot = Snapshot { status, nodes, missing: Vec::new() };
        let select = |parameters: Value| parse::<ListNodes>(parameters).unwrap().select(&snapshot);
        let page =
            |total, next: Option<&str>| Notice::Page { total: Some(total), next: next.map(Into::into) };
        let (first, position) = select(json!({"where": "group=a", "limit": 100}));
        assert!(serde_json::to_string(&first).unwrap().len() < 50_000);
        assert_eq!((first.nodes.len(), position), (100, page(10_000, Some("worker-00099"))));
        let (last, position) = select(json!({"status": "standby", "after": "worker-09980", "limit": 5}));
        assert_eq!(
            (&*last.nodes[0].node, last.nodes.len(), position),
            ("worker-09990", 1, page(1_000, None))
        );
        assert_eq!(select(json!({"where": "spot"})).1, page(0, None));
        assert_eq!(select(json!({"owner": "control-2"})).1, page(0, None));
    }
}
