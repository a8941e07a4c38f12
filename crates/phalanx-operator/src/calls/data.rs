//! Operations on data sets through the gateway.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use phalanx::{
    CallOptions, Entropy, NodeId, Reason, SystemEntropy, SystemWallClock, WallClock, WorkerHandle,
};
use phalanx_base::sorted::SortedMap;
use phalanx_data::sets::{PartStatus, SetAnswer, SetQuestion, SetReply, SetRequest};
use phalanx_data::{Cluster, DataSet, KnownSet, OrphanedSet, Part, Policy, SetHealth, SetName};
use phalanx_jobs::DataQuestions;
use tokio::time::Instant;

use super::{Calls, unexpected};
use crate::{Failure, FailureKind};

/// The timeout for a data request. It is long because the control node queries the set's workers.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a set's replica placement is cached. If a request uses an outdated placement, the workers report
/// that.
const CACHE_TTL: Duration = Duration::from_secs(5);

impl Calls {
    /// Returns a handle to the objects of a set. Their bytes are relayed through the gateway node.
    #[must_use]
    pub fn data(&self, set: SetName) -> DataSet {
        let cluster =
            GatewayCluster { calls: self.clone(), entropy: SystemEntropy::new(), cache: Mutex::default() };
        DataSet::new(Arc::new(cluster), set)
    }

    /// Returns all sets with their policies, sorted by name.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`FailureKind::NotUnderstood`] if the node is older than 0.1.6.
    pub async fn data_sets(&self) -> Result<Vec<(SetName, Policy)>, Failure> {
        let mut sets: Vec<(SetName, Policy)> = Vec::new();
        loop {
            let after = sets.last().map(|(name, _)| name.clone());
            match self.query_sets(SetQuestion::List(after)).await? {
                SetAnswer::List(page) if page.is_empty() => return Ok(sets),
                SetAnswer::List(page) => sets.extend(page),
                SetAnswer::Refused(why) => return Err(Failure::new(FailureKind::Refused, why)),
                _ => return Err(unexpected()),
            }
        }
    }

    /// Creates a set. If the set exists and `may_change` is true, replaces its policy.
    ///
    /// # Errors
    /// See [`data_sets`](Self::data_sets).
    pub async fn create_data_set(
        &self,
        set: SetName,
        policy: Policy,
        may_change: bool,
    ) -> Result<(), Failure> {
        let response = self.query_sets(SetQuestion::Create { set: set.clone(), policy, may_change }).await?;
        check_done(&set, response)
    }

    /// Removes a data set and all its objects.
    ///
    /// # Errors
    /// See [`data_sets`](Self::data_sets).
    pub async fn remove_data_set(&self, set: &SetName) -> Result<(), Failure> {
        check_done(set, self.query_sets(SetQuestion::Remove(set.clone())).await?)
    }

    /// Excludes a worker from storing a set, or allows it again if `avoid` is false. New replicas are created
    /// before the worker's are removed.
    ///
    /// # Errors
    /// See [`data_sets`](Self::data_sets).
    pub async fn avoid_data_worker(&self, set: &SetName, worker: NodeId, avoid: bool) -> Result<(), Failure> {
        check_done(set, self.query_sets(SetQuestion::Avoid { set: set.clone(), worker, avoid }).await?)
    }

    /// Returns the replication status of each shard of a set.
    ///
    /// # Errors
    /// See [`data_sets`](Self::data_sets).
    pub async fn data_set_status(&self, set: &SetName) -> Result<Vec<PartStatus>, Failure> {
        match self.query_sets(SetQuestion::Status(set.clone())).await? {
            SetAnswer::Status(shards) => Ok(shards),
            response => check_done(set, response).and(Err(unexpected())),
        }
    }

    /// Returns the state of each replica of a data set.
    ///
    /// # Errors
    /// See [`data_sets`](Self::data_sets).
    pub async fn data_set_health(&self, set: &SetName) -> Result<SetHealth, Failure> {
        match self.request_sets(SetRequest::Health(set.clone())).await? {
            SetReply::Health(health) => Ok(health),
            reply => check_reply(set, reply).and(Err(unexpected())),
        }
    }

    /// Returns the sets that workers hold but the control nodes have no record of.
    ///
    /// # Errors
    /// Returns a [`Failure`]. Its kind is [`FailureKind::NotUnderstood`] if the node is older than 0.1.13.
    pub async fn orphaned_data_sets(&self) -> Result<Vec<OrphanedSet>, Failure> {
        Ok(self.survey_orphans().await?.0)
    }

    /// Returns the orphaned sets, and the control nodes and connected workers that did not respond.
    pub(crate) async fn survey_orphans(&self) -> Result<(Vec<OrphanedSet>, Vec<NodeId>), Failure> {
        match self.request_sets(SetRequest::Orphans).await? {
            SetReply::Orphans(orphans, silent) => Ok((orphans, silent)),
            SetReply::Answer(SetAnswer::Refused(why)) => Err(Failure::new(FailureKind::Refused, why)),
            _ => Err(unexpected()),
        }
    }

    /// Registers an orphaned data set, which workers hold but the control nodes do not know. Its retention
    /// period is not restored. Returns the data set as the workers described it, or `None` if it was already
    /// registered.
    ///
    /// Unless `force` is true, this fails if a worker or shard is missing, or if a worker holds a removed
    /// data set of the same name.
    ///
    /// # Errors
    /// See [`orphaned_data_sets`](Self::orphaned_data_sets).
    pub async fn adopt_data_set(&self, set: &SetName, force: bool) -> Result<Option<OrphanedSet>, Failure> {
        match self.request_sets(SetRequest::Adopt { set: set.clone(), force }).await? {
            SetReply::Adopted(orphan) => Ok(orphan),
            reply => check_reply(set, reply).and(Err(unexpected())),
        }
    }

    /// Makes the unavailable shards of a set available with the data that is left, and returns those shards.
    ///
    /// # Errors
    /// See [`orphaned_data_sets`](Self::orphaned_data_sets).
    pub async fn accept_data_loss(&self, set: &SetName) -> Result<Vec<Part>, Failure> {
        match self.request_sets(SetRequest::AcceptLoss(set.clone())).await? {
            SetReply::Shards(shards) => Ok(shards),
            reply => check_reply(set, reply).and(Err(unexpected())),
        }
    }

    /// Returns, for each data set, the shards that a worker stores. This includes shards that are moving away
    /// from the worker but have not been handed over yet.
    ///
    /// # Errors
    /// See [`data_sets`](Self::data_sets).
    pub async fn data_parts_at(&self, worker: &NodeId) -> Result<BTreeMap<SetName, Vec<Part>>, Failure> {
        let mut held = BTreeMap::new();
        for (set, _) in self.data_sets().await? {
            let SetAnswer::Known(known) = self.query_sets(SetQuestion::Known(set.clone())).await? else {
                return Err(unexpected());
            };
            let known = known.iter().flat_map(|known| Part::all().zip(&known.parts));
            let at_worker =
                known.filter(|(_, orders)| orders.places.readers().any(|reader| reader == worker));
            let shards: Vec<Part> = at_worker.map(|(shard, _)| shard).collect();
            if !shards.is_empty() {
                held.insert(set, shards);
            }
        }
        Ok(held)
    }

    /// Acknowledges that a worker has lost its data index. The worker deletes the damaged index and the object files without an entry.
    ///
    /// # Errors
    /// Returns a [`Failure`] if the worker is unreachable or has no data store. Also fails while these files
    /// may be the last replica of an object: if a set is unavailable or orphaned, or the worker's replicas
    /// are still filling.
    pub async fn acknowledge_lost_data_index(&self, worker: &NodeId) -> Result<(), Failure> {
        use phalanx_data::maintenance::{Request, request};
        if let Some(reason) = self.reason_to_keep_lost_files(worker).await? {
            let message = format!(
                "acknowledging would delete files on {worker} that may be the last replica of an \
                 object: {reason}"
            );
            return Err(Failure::new(FailureKind::Refused, message));
        }
        let cluster =
            GatewayCluster { calls: self.clone(), entropy: SystemEntropy::new(), cache: Mutex::default() };
        let reply = request(&cluster, worker, Request::DiscardLost).await;
        reply.map(drop).map_err(|error| Failure::new(FailureKind::Refused, format!("{worker}: {error}")))
    }

    /// Returns a reason why the worker must keep the object files that its index no longer lists, or `None`
    /// if they can be deleted. Checks every data set, because such a file can belong to any of them.
    async fn reason_to_keep_lost_files(&self, worker: &NodeId) -> Result<Option<String>, Failure> {
        for (set, _) in self.data_sets().await? {
            let health = self.data_set_health(&set).await?;
            if health.unavailable().next().is_some() {
                return Ok(Some(format!(
                    "the set {set} is unavailable; bring its workers back, or save the files and run `phalanx data accept-loss {set}`"
                )));
            }
            let mut replicas = health.shards.iter().flat_map(|shard| &shard.replicas);
            if replicas.any(|replica| replica.worker == *worker && !replica.is_filled()) {
                return Ok(Some(format!(
                    "its replicas of {set} are still filling or do not respond; wait until `phalanx \
                     data show {set}` reports a healthy set"
                )));
            }
        }
        let orphan = self.orphaned_data_sets().await?.into_iter().next();
        Ok(orphan.map(|OrphanedSet { set, .. }| {
            format!("the set {set} is orphaned; run `phalanx data adopt {set}`")
        }))
    }

    async fn query_sets(&self, query: SetQuestion) -> Result<SetAnswer, Failure> {
        SetAnswer::decode(&self.call_data(query.encode()).await?).ok_or_else(unexpected)
    }

    async fn request_sets(&self, request: SetRequest) -> Result<SetReply, Failure> {
        SetReply::decode(&self.call_data(request.encode()).await?).ok_or_else(unexpected)
    }

    /// Sends an encoded data request to the gateway node.
    async fn call_data(&self, message: Bytes) -> Result<Bytes, Failure> {
        let options = CallOptions { deadline: REPLY_TIMEOUT, idempotent: true, ..CallOptions::default() };
        let response = self.worker(&self.node).with(options).request::<DataQuestions>(message).await;
        match response {
            Ok(response) => Ok(response),
            Err(error) if matches!(error.reason(), Some(Reason::NoSuchClass | Reason::NotSupported)) => {
                let text = format!("{} does not support this request: upgrade it", self.node);
                Err(Failure::new(FailureKind::NotUnderstood, text))
            }
            Err(error) => {
                let refusal = error.reason().and_then(Reason::gateway_refusal).map(str::to_owned);
                Err(Failure::new(FailureKind::Refused, refusal.unwrap_or_else(|| error.to_string())))
            }
        }
    }
}

fn check_reply(set: &SetName, reply: SetReply) -> Result<(), Failure> {
    match reply {
        SetReply::Answer(response) => check_done(set, response),
        _ => Err(unexpected()),
    }
}

fn check_done(set: &SetName, response: SetAnswer) -> Result<(), Failure> {
    match response {
        SetAnswer::Done => Ok(()),
        SetAnswer::NoSet => Err(Failure::new(
            FailureKind::NotFound,
            format!(
                "there is no set {set}: list the sets with `phalanx data ls`, and orphaned sets with \
                 `phalanx data adopt`"
            ),
        )),
        SetAnswer::Refused(why) => Err(Failure::new(FailureKind::Refused, why)),
        _ => Err(unexpected()),
    }
}

/// The `Cluster` implementation for a client that reaches the cluster through a gateway.
struct GatewayCluster {
    calls: Calls,
    entropy: SystemEntropy,
    cache: Mutex<SortedMap<SetName, (Instant, Arc<KnownSet>)>>,
}

impl GatewayCluster {
    fn cached(&self, set: &SetName) -> Option<Arc<KnownSet>> {
        let known = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        known.get(set).filter(|(since, _)| since.elapsed() < CACHE_TTL).map(|(_, known)| known.clone())
    }

    async fn lookup(&self, set: &SetName) -> Result<Option<Arc<KnownSet>>, String> {
        if let Some(known) = self.cached(set) {
            return Ok(Some(known));
        }
        match self.calls.query_sets(SetQuestion::Known(set.clone())).await {
            Ok(SetAnswer::Known(Some(known))) => {
                let known = Arc::new(known);
                // Do not cache a data set whose shards have not been assigned to workers yet, because that
                // happens shortly.
                if known.parts.iter().all(|orders| !orders.places.present.is_empty()) {
                    let mut all = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
                    all.insert(set.clone(), (Instant::now(), known.clone()));
                }
                Ok(Some(known))
            }
            Ok(SetAnswer::Known(None)) => Ok(None),
            Ok(_) => Err(unexpected().to_string()),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Cluster for GatewayCluster {
    fn worker(&self, worker: &NodeId) -> WorkerHandle {
        self.calls.worker(worker)
    }

    fn set<'a>(&'a self, set: &'a SetName) -> BoxFuture<'a, Result<Option<Arc<KnownSet>>, String>> {
        Box::pin(self.lookup(set))
    }

    fn now_ms(&self) -> u64 {
        SystemWallClock.unix_ms()
    }

    fn lot(&self) -> u64 {
        self.entropy.bits64()
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        drop(tokio::spawn(work));
    }
}
