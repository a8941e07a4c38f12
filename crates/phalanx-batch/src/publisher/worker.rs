//! Finds and calls a worker that sees the output directory of an in-place batch.

use std::time::Duration;

use phalanx_base::{NodeId, fields};
use phalanx_jobs::items::BatchId;
use phalanx_jobs::wire::ClassId;
use phalanx_jobs::{CallOptions, ControlService};

use crate::catalog::Group;
use crate::engine::check::{Search, find_worker};
use crate::engine::protocol::{self, RunnerClass, encode, shortened};
use crate::model::Spec;
use crate::model::in_place::InPlace;
use crate::routes::shared::{Call, Problem, Request, Response};

/// The base timeout of a call, to which the time for reading the call's files is added. It is long, because a sync or a
/// deletion can be slow. A call to a worker that is lost fails without waiting for this timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The slowest rate at which a worker is expected to compare or copy files.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The maximum number of workers that are asked, one after another, to delete a group's hidden files.
const CLEANUP_TRIES: usize = 3;

/// The encoded size at which a call's list of files is full. Further files go into the next call.
pub(super) const CALL_BYTES: usize = 256 << 10;

/// Returns a worker that could run the items of one of `specs`, together with that spec. Skips the workers in `avoid`.
pub(super) async fn find<'a>(
    service: &ControlService,
    specs: &[&'a Spec],
    avoid: &[NodeId],
) -> Result<(NodeId, &'a Spec), String> {
    let mut nodes = service.node_list().await.nodes;
    nodes.retain(|node| !avoid.contains(&node.node));

    let mut first_problem = None;
    for spec in specs {
        match find_worker(service, &nodes, spec).await.map_err(|error| error.to_string())? {
            Search::Found { worker, .. } => return Ok((worker, spec)),
            Search::Failed { problem, .. } => first_problem.get_or_insert(problem),
        };
    }
    Err(first_problem.unwrap_or_default())
}

pub(super) struct Worker {
    pub(super) name: NodeId,
    service: ControlService,
    group: BatchId,
    class: ClassId,
    settings: InPlace,
}

impl Worker {
    /// Returns a worker that could run items of the group. Skips the workers in `avoid`.
    pub(super) async fn find(
        service: &ControlService,
        group: &Group,
        avoid: &[NodeId],
    ) -> Result<Self, String> {
        let (name, spec) = find(service, &Vec::from_iter(group.specs()), avoid).await?;
        let settings = spec.in_place().ok_or("the batch has no output directory")?;
        Ok(Self { name, service: service.clone(), group: group.id, class: spec.class.clone(), settings })
    }

    /// Sends a request without retrying it. `file_bytes` is the total size of the files in the request, and extends the
    /// timeout.
    pub(super) async fn call(&self, request: Request, file_bytes: u64) -> Result<Response, Problem> {
        let call =
            Call { group: self.group, class: self.class.clone(), settings: self.settings.clone(), request };
        let deadline = CALL_TIMEOUT + Duration::from_secs(file_bytes / BYTES_PER_SECOND_MIN);
        let options = CallOptions { deadline, patience: Duration::from_secs(1), idempotent: false };

        let worker = self.service.worker(self.name.clone()).with(options);
        let reply = worker.request::<RunnerClass>(encode(&protocol::Call::InPlace(Box::new(call)))).await;
        match reply.ok().and_then(|reply| fields::decode::<Result<Response, Problem>>(&reply).ok()) {
            Some(Err(Problem::Temporary(reason))) => {
                Err(format!("on {}, {}", self.name, shortened(reason)).into())
            }
            Some(response) => response,
            None => Err(format!("the worker {} does not respond", self.name).into()),
        }
    }
}

/// Asks a worker to delete the hidden files of a group. Tries the worker `known` first, if there is one.
///
/// This is best effort. It returns silently if no worker sees the group's marker directory, because that directory may
/// have been deleted already.
pub(super) async fn clean(service: &ControlService, group: &Group, mut known: Option<Worker>) {
    if group.first().header.spec.in_place().is_none() {
        return;
    }

    let mut failed = Vec::new();
    while failed.len() < CLEANUP_TRIES {
        let worker = match known.take() {
            Some(worker) => worker,
            None => match Worker::find(service, group, &failed).await {
                Ok(worker) => worker,
                Err(_) => return,
            },
        };

        let request = Request::Clean { removes_marker: group.first().template.is_none() };
        let Err(problem) = worker.call(request, 0).await else { return };
        tracing::warn!(batch = group.name(), %problem, "cannot delete the hidden files of a batch");
        failed.push(worker.name);
    }
}
