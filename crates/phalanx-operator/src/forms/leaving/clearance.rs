//! The one check that decides whether a worker is safe to remove. Drain, stop and scale-down all use it.

use std::fmt;

use phalanx::provision::is_per_node;
use phalanx::{NodeInfo, TaskInfo, WorkerHandle};

use super::replicas::Replicas;
use crate::Calls;
use crate::api::Context;
use crate::api::nodes::storage;
use crate::forms::ApiError;

/// The class of the nodes that can store the files of batches.
const STORE_CLASS: &str = "phalanx.batch-chunks";

/// The facts that decide whether a worker is safe to remove from the cluster.
pub(super) struct Clearance {
    pub(super) info: NodeInfo,
    /// The worker's tasks, except those of per-node jobs. This includes transfers of files and objects, which
    /// run as tasks.
    pub(super) work: Vec<TaskInfo>,
    pub(super) per_node: Vec<TaskInfo>,
    /// The reason why the worker must keep running, or `None` if it is safe to remove.
    pub(super) obstacle: Option<Obstacle>,
}

/// A reason why a worker cannot be removed yet. If there are several, this is the first one found.
#[derive(Debug)]
pub(super) enum Obstacle {
    Tasks(usize),
    Replicas(Replicas),
    /// The worker is a storage worker.
    Files,
    /// A node could not confirm whether the worker holds replicas.
    Unknown(ApiError),
}

impl Clearance {
    /// Returns whether the worker has batch items, or tasks other than those of per-node jobs.
    pub(super) fn has_work(&self) -> bool {
        matches!(self.obstacle, Some(Obstacle::Tasks(_)))
    }

    /// Queries the worker's tasks and replicas. Fails if the worker does not respond.
    pub(super) async fn query(cx: &Context, calls: &Calls, worker: &WorkerHandle) -> Result<Self, ApiError> {
        let info = worker.info().await?;
        let (per_node, work): (Vec<_>, Vec<_>) =
            worker.tasks().await?.into_iter().partition(|task| is_per_node(worker.id(), task));
        // The list lacks batch items, but the worker's count includes them.
        let usage = if info.tasks > 0 { worker.resources().await? } else { None };
        let items = usage.map_or(0, |usage| usage.items as usize);
        let obstacle = match work.len() + items {
            0 => Obstacle::from_replicas(cx, calls, worker, &info).await,
            tasks => Some(Obstacle::Tasks(tasks)),
        };
        Ok(Self { info, work, per_node, obstacle })
    }
}

impl Obstacle {
    pub(super) async fn from_replicas(
        cx: &Context,
        calls: &Calls,
        worker: &WorkerHandle,
        info: &NodeInfo,
    ) -> Option<Self> {
        if let Ok(control) = cx.control()
            && info.classes.iter().any(|class| &*class.name == STORE_CLASS)
            && control.cluster().borrow().member(worker.id()).is_none()
            && let Err(error) = control.records().catch_up().await
        {
            return Some(Self::Unknown(error.into()));
        }
        match Replicas::query(cx, calls, worker, info).await {
            Ok(replicas) if replicas.is_empty() => storage::is_listed(cx, worker.id()).then_some(Self::Files),
            Ok(replicas) => Some(Self::Replicas(replicas)),
            Err(error) => Some(Self::Unknown(error)),
        }
    }

    pub(super) fn to_json(&self) -> serde_json::Value {
        match self {
            Self::Tasks(tasks) => serde_json::json!({"tasks": tasks}),
            Self::Replicas(replicas) => replicas.to_json(),
            Self::Files => serde_json::json!({"stores_files": true}),
            Self::Unknown(error) => serde_json::json!({"unknown": error.message}),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tasks(1) => f.write_str("1 task is left"),
            Self::Tasks(tasks) => write!(f, "{tasks} tasks are left"),
            Self::Replicas(replicas) => replicas.fmt(f),
            Self::Files => f.write_str("files of batches are left"),
            Self::Unknown(error) => write!(f, "cannot determine whether replicas are left ({error})"),
        }
    }
}
