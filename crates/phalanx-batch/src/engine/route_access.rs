//! Connects the routes of files to a control node's workers, vault and store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx_base::{Entropy, NodeId};
use phalanx_jobs::internal::{ListedNode, SecretRef, SecretValues};
use phalanx_jobs::items::{ChunkHash, ChunkStore, Content, ContentError, LocalRoute, Pieces};
use phalanx_jobs::{CallOptions, ControlService};
use phalanx_node::internal::ControlContext;
use phalanx_vault::internal::Vault;

use super::check::{Search, find_worker, is_candidate};
use super::protocol::{Call, RunnerClass, encode};
use crate::catalog::TreeStore;
use crate::model::error::BatchError;
use crate::model::route::Place;
use crate::model::{Spec, feature};
use crate::routes::{Cluster, ClusterAccess, FoundWorker, ResultSource, RouteCall, Subject};
use crate::store::Files;

pub(super) fn cluster(cx: &ControlContext, files: Files, vault: Vault) -> Cluster {
    Arc::new(Access {
        service: cx.control.service.clone(),
        files,
        vault,
        local: cx.node.jobs.local_route().cloned(),
        entropy: cx.node.environment.entropy.clone(),
    })
}

struct Access {
    service: ControlService,
    files: Files,
    vault: Vault,
    local: Option<Arc<dyn LocalRoute>>,
    entropy: Arc<dyn Entropy>,
}

impl Access {
    async fn find_among(&self, nodes: &[ListedNode], specs: &[Spec]) -> Result<FoundWorker, String> {
        // A worker remembers the hashes of the files that it has read, so each run of a cached batch prefers the same one.
        if let Some(spec) = specs.iter().find(|spec| spec.is_cached())
            && let Place::Shared(settings) = spec.route().results
        {
            let score = |node: &&ListedNode| {
                *blake3::hash(&[&settings.directory, node.node.as_str().as_bytes()].concat()).as_bytes()
            };
            let preferred = nodes.iter().filter(|node| is_candidate(node, &specs[0])).min_by_key(score);
            if let Some(node) = preferred
                && let Ok(worker) = self.find_first(std::slice::from_ref(node), specs).await
            {
                return Ok(worker);
            }
        }
        self.find_first(nodes, specs).await
    }

    /// Returns the first of `nodes` to respond that it accepts one of `specs`.
    async fn find_first(&self, nodes: &[ListedNode], specs: &[Spec]) -> Result<FoundWorker, String> {
        let mut first_problem = None;
        for (position, spec) in specs.iter().enumerate() {
            match find_worker(&self.service, nodes, spec).await.map_err(|error| error.to_string())? {
                Search::Found { worker, .. } => {
                    if let Some(node) = nodes.iter().find(|node| node.node == worker) {
                        return Ok(FoundWorker { name: worker, release: node.release, position });
                    }
                }
                Search::Failed { problem, .. } => _ = first_problem.get_or_insert(problem),
            }
        }
        Err(first_problem.unwrap_or_default())
    }
}

impl ClusterAccess for Access {
    fn find_worker<'a>(
        &'a self,
        specs: &'a [Spec],
        avoid: &'a [NodeId],
    ) -> BoxFuture<'a, Result<FoundWorker, String>> {
        Box::pin(async move {
            let mut nodes = self.service.node_list().await.nodes;
            nodes.retain(|node| !avoid.contains(&node.node));

            // During an upgrade, an older worker saves files only if no other can.
            let mut current = nodes.clone();
            current.retain(|node| feature::PROTECTED_RESULTS.is_in(node.release));
            if current.len() < nodes.len()
                && let Ok(worker) = self.find_among(&current, specs).await
            {
                return Ok(worker);
            }
            self.find_among(&nodes, specs).await
        })
    }

    fn call<'a>(
        &'a self,
        worker: &'a NodeId,
        call: RouteCall,
        timeout: Duration,
    ) -> BoxFuture<'a, Option<Bytes>> {
        let call = match call {
            RouteCall::Shared(call) => match call.settings.side_directory.clone() {
                Some(side) => Call::InPlaceWithSide(Box::new(call), side),
                None => Call::InPlace(Box::new(call)),
            },
            RouteCall::Bucket(call) => Call::S3(Box::new(call)),
        };
        let options = CallOptions { deadline: timeout, patience: Duration::from_secs(1), idempotent: false };
        let worker = self.service.worker(worker.clone()).with(options);
        Box::pin(async move { worker.request::<RunnerClass>(encode(&call)).await.ok() })
    }

    fn secret(&self, reference: &SecretRef) -> Option<SecretValues> {
        self.vault.resolve(std::slice::from_ref(reference)).ok()
    }

    fn results<'a>(&'a self, subject: &'a Subject) -> Box<dyn ResultSource + 'a> {
        let chunks = TreeStore::new(&self.files, subject.id, &subject.specs[0]);
        Box::new(Results { chunks, local: self.local.as_deref() })
    }

    fn random(&self) -> u64 {
        self.entropy.bits64()
    }
}

/// The chunks of a batch, and its files if it is a local run.
struct Results<'a> {
    chunks: TreeStore<'a>,
    local: Option<&'a dyn LocalRoute>,
}

impl ChunkStore for Results<'_> {
    fn put(&self, chunk: Bytes) -> BoxFuture<'_, Result<(), ContentError>> {
        self.chunks.put(chunk)
    }

    fn get(&self, hash: ChunkHash) -> BoxFuture<'_, Result<Bytes, ContentError>> {
        self.chunks.get(hash)
    }

    fn read_file(&self, content: &Content) -> Option<Pieces<'static>> {
        self.local?.read(content)
    }
}

impl ResultSource for Results<'_> {
    fn explain(&self, error: ContentError) -> BatchError {
        self.chunks.explain(error)
    }
}
