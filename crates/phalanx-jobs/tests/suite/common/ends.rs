//! The worker's and the control node's end of a test link, and the link itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use phalanx_base::{Boot, Fence, Generation, Lane, NodeId, NodeStatus, Role, RosterVersion};
use phalanx_jobs::wire::{CallId, Frame, Instance, Standby, TaskId};
use phalanx_jobs::{
    Acting, Config, EndSummary, Handle, Outcome, Owners, ShardCore, TaskEnding, WorkerCore, WorkerIdentity,
};

use super::{class, node};

/// The end of a link that a frame is sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum To {
    Worker,
    Control,
}

/// A link with ordered lanes in each direction. Frames sent after the link is lost are dropped.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) control: &'static str,
    pub(crate) lanes: BTreeMap<(To, Lane), VecDeque<Frame>>,
    pub(crate) worker_up: bool,
    pub(crate) control_up: bool,
    /// Whether the link has stopped delivering frames.
    pub(crate) dead: bool,
}

impl Link {
    pub(crate) fn new(control: &'static str) -> Self {
        Self { control, lanes: BTreeMap::new(), worker_up: true, control_up: true, dead: false }
    }
}

/// One control node's view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) me: &'static str,
    pub(crate) acting: Option<&'static str>,
    pub(crate) down: BTreeSet<&'static str>,
    pub(crate) all: Vec<&'static str>,
    pub(crate) roster: u64,
    pub(crate) may_give: bool,
    pub(crate) leaving: bool,
}

impl Owners for View {
    fn acting(&self, _: &NodeId) -> Option<Acting> {
        let acting = self.acting?;
        let others = self.all.iter().filter(|name| **name != acting);
        let standbys =
            others.map(|name| Standby { node: node(name), addresses: Default::default() }).collect();
        Some(Acting { node: node(acting), addresses: Default::default(), standbys })
    }

    fn is_me(&self, control: &NodeId) -> bool {
        control.as_str() == self.me
    }

    fn is_down(&self, control: &NodeId) -> bool {
        self.down.contains(control.as_str())
    }

    fn controls(&self) -> Vec<NodeId> {
        self.all.iter().map(|name| node(name)).collect()
    }

    fn roster(&self) -> RosterVersion {
        RosterVersion(self.roster)
    }

    fn may_give(&self) -> bool {
        self.may_give
    }

    fn is_leaving(&self) -> bool {
        self.leaving
    }
}

/// A control node: its core, its view, and the state that its I/O driver would keep.
pub(crate) struct ControlEnd {
    pub(crate) boot: Boot,
    pub(crate) core: ShardCore,
    pub(crate) view: View,
    /// The batches of events that handlers are processing.
    pub(crate) pending_batches: VecDeque<Handle>,
    /// The calls that were submitted and have no outcome yet.
    pub(crate) open: BTreeSet<CallId>,
    pub(crate) replies: Vec<(CallId, Outcome)>,
    pub(crate) statuses: Vec<(NodeStatus, Option<Fence>)>,
    pub(crate) redelivered: u64,
    pub(crate) forgotten: usize,
    pub(crate) dispatched: Vec<Handle>,
    /// The task starts and ends that this node has reported.
    pub(crate) lifecycles: TaskLifecycles,
    /// The tasks that were reported as lost after their worker process restarted, each with the sequence
    /// number of its first event that may be missing.
    pub(crate) lost_tasks: Vec<(TaskId, u64)>,
}

impl ControlEnd {
    pub(crate) fn new(name: &'static str, generation: u64, view: View, config: &Config) -> Self {
        Self {
            boot: Boot { node: node(name), generation: Generation::from_u64(generation) },
            core: ShardCore::new(config.clone(), Arc::new(view.clone()), 1),
            view,
            pending_batches: VecDeque::new(),
            open: BTreeSet::new(),
            replies: Vec::new(),
            statuses: Vec::new(),
            redelivered: 0,
            forgotten: 0,
            dispatched: Vec::new(),
            lost_tasks: Vec::new(),
            lifecycles: TaskLifecycles::default(),
        }
    }

    pub(crate) fn outcomes(&self, id: &CallId) -> Vec<&Outcome> {
        self.replies.iter().filter(|(call, _)| call == id).map(|(_, outcome)| outcome).collect()
    }

    pub(crate) fn status(&self) -> Option<NodeStatus> {
        self.statuses.last().map(|(status, _)| *status)
    }
}

/// The task starts and ends that a control node has reported. Asserts that each task starts before it ends,
/// and that its outcome does not change.
#[derive(Default)]
pub(crate) struct TaskLifecycles {
    /// The number of times that each task was reported as started.
    pub(crate) started: BTreeMap<TaskId, usize>,
    pub(crate) ended: BTreeMap<TaskId, EndSummary>,
    pub(crate) exit_statuses: BTreeMap<TaskId, TaskEnding>,
    running: BTreeSet<TaskId>,
}

impl TaskLifecycles {
    pub(crate) fn record_start(&mut self, task: TaskId) {
        *self.started.entry(task.clone()).or_default() += 1;
        self.running.insert(task);
    }

    pub(crate) fn record_end(&mut self, task: &TaskId, end: &EndSummary) {
        assert!(self.running.remove(task), "{task} ended without being reported as started");
        if let Some(before) = self.ended.insert(task.clone(), end.clone()) {
            // An end can be reported again after a move, with the same outcome. If the worker restarts first,
            // the task is reported as lost instead.
            assert!(
                before == *end || *end == EndSummary::Lost,
                "the outcome of {task} changed from {before} to {end}"
            );
        }
    }
}

/// The worker: its core, and the state that its I/O driver would keep.
pub(crate) struct WorkerEnd {
    pub(crate) boot: Boot,
    pub(crate) core: WorkerCore,
    pub(crate) requests: BTreeSet<CallId>,
    pub(crate) tasks: BTreeSet<TaskId>,
    /// The tasks that were accepted but have not started.
    pub(crate) held: BTreeSet<TaskId>,
    /// The instance and attempt of each started task of a job.
    begun: BTreeMap<TaskId, Instance>,
    pub(crate) commands: Vec<(TaskId, CallId, Bytes)>,
    pub(crate) cancelled: Vec<CallId>,
    pub(crate) stopping: Vec<(TaskId, Instant)>,
    pub(crate) aborted: Vec<TaskId>,
    pub(crate) redirected: Option<NodeId>,
    pub(crate) known: Vec<Standby>,
}

impl WorkerEnd {
    pub(crate) fn new(generation: u64, role: Role, config: &Config) -> Self {
        let boot = Boot { node: node("w"), generation: Generation::from_u64(generation) };
        let identity =
            WorkerIdentity { boot: boot.clone(), role, labels: Default::default(), classes: vec![class()] };
        Self {
            boot,
            core: WorkerCore::new(identity, config.clone()),
            requests: BTreeSet::new(),
            tasks: BTreeSet::new(),
            held: BTreeSet::new(),
            begun: BTreeMap::new(),
            commands: Vec::new(),
            cancelled: Vec::new(),
            stopping: Vec::new(),
            aborted: Vec::new(),
            redirected: None,
            known: Vec::new(),
        }
    }

    /// Records a task's start. For a job's task, asserts that no other attempt of the instance is running and
    /// that no later attempt has started.
    pub(crate) fn record_start(&mut self, task: &TaskId, instance: Option<Instance>) {
        let Some(new) = instance else { return };
        for (other, before) in &self.begun {
            if (before.job(), before.name()) == (new.job(), new.name()) {
                assert!(!self.tasks.contains(other), "{new} started while {before} was running");
                assert!(before.attempt() < new.attempt(), "{new} started after {before}");
            }
        }
        self.begun.insert(task.clone(), new);
    }
}
