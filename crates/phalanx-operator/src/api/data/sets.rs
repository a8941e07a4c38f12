//! The operations on entire sets.

use std::time::Duration;

use phalanx::OperatorRole::Run;
use phalanx::{JobClass, Metric, NodeId, Selector, SetChangeError};
use phalanx_base::sorted::SortedSet;
use phalanx_data::{Copies, Policy, SetName};
use phalanx_placement::LabelPath;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{DataSetHealth, DataSetView};
use crate::Calls;
use crate::api::{ApiOperation, Context, Method, Spec, Text};
use crate::forms::{ApiError, TimeSpan};
use crate::permissions::DataRemoval;

/// Interval between checks of a move's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Create a set of objects, or change its replication policy.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateDataSet {
    /// The name of the set.
    pub set: Text<SetName>,
    /// The number of replicas of each object, from 1 to 7. Defaults to 3.
    pub replicas: Option<u8>,
    /// Spread replicas across the values of this label, such as zone.
    pub spread: Option<Text<LabelPath>>,
    /// Prefer workers with the lowest usage of this metric: disk (the default), memory, load, cpu or mix.
    pub rank: Option<String>,
    /// Only place replicas on workers whose labels match this selector.
    pub r#where: Option<Text<Selector>>,
    /// Delete objects automatically after this time, such as 30d.
    pub keep: Option<Text<TimeSpan>>,
    /// The time that a worker may be unreachable before its replicas are rebuilt on another. Defaults to 5m.
    pub replace_after: Option<Text<TimeSpan>>,
    /// Update the set if it exists, keeping the settings that are not specified.
    #[serde(default)]
    pub change: bool,
    /// The settings to clear in an existing set.
    #[serde(default)]
    pub unset: Vec<DataSetSetting>,
}

/// An optional setting of a set.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DataSetSetting {
    Keep,
    Spread,
    Where,
}

impl ApiOperation for CreateDataSet {
    const SPEC: Spec =
        Spec::new("create_data_set", Method::Put, "data/set", Run).about("set").for_class(Copies::NAME);
    type Response = DataSetView;

    async fn run(self, cx: &Context) -> Result<DataSetView, ApiError> {
        if let (true, Ok(control)) = (self.change, cx.control()) {
            cx.in_node()?.check_data_removal(&DataRemoval::Policy(self.set.0.clone()))?;

            // Reject invalid settings here, where the error keeps its category.
            let sets = control.data_sets();
            self.applied_to(sets.known(&self.set).map(|known| known.policy.clone()).unwrap_or_default())?;
            let change = |current: Option<Policy>| {
                let policy = self.applied_to(current.unwrap_or_default());
                policy.map_err(|error| SetChangeError::NotWritten(error.message))
            };
            let policy = sets.change(&self.set, change).await?;
            return Ok(DataSetView::new(&self.set, &policy));
        }
        let calls = cx.calls().await?;
        let sets = if self.change { calls.data_sets().await? } else { Vec::new() };
        let current = sets.into_iter().find(|(set, _)| *set == *self.set);
        let policy = self.applied_to(current.map(|(_, policy)| policy).unwrap_or_default())?;
        let view = DataSetView::new(&self.set, &policy);
        calls.create_data_set(self.set.0, policy, self.change).await?;
        Ok(view)
    }
}

impl CreateDataSet {
    /// Returns `policy` updated with the request's settings.
    ///
    /// # Errors
    /// Returns a usage error if the resulting policy is invalid.
    pub fn applied_to(&self, mut policy: Policy) -> Result<Policy, ApiError> {
        for setting in &self.unset {
            match setting {
                DataSetSetting::Keep => policy.keep_ms = None,
                DataSetSetting::Spread => policy.spread = None,
                DataSetSetting::Where => policy.selector = Selector::default(),
            }
        }
        if let Some(rank) = &self.rank {
            policy.rank = parse_rank(rank).map_err(|error| ApiError::usage(format!("rank: {error}")))?;
        }
        let milliseconds = |time: Text<TimeSpan>| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        policy.copies = self.replicas.unwrap_or(policy.copies);
        policy.spread = self.spread.as_deref().cloned().or(policy.spread);
        policy.selector = self.r#where.as_deref().cloned().unwrap_or(policy.selector);
        policy.keep_ms = self.keep.map(milliseconds).or(policy.keep_ms);
        policy.replace_after_ms = self.replace_after.map_or(policy.replace_after_ms, milliseconds);
        policy.check().map_err(ApiError::usage)?;
        Ok(policy)
    }
}

/// Parses the metric by which a set ranks workers.
///
/// # Errors
/// Returns a message that lists the metrics.
pub fn parse_rank(text: &str) -> Result<Metric, &'static str> {
    let metrics = [Metric::Disk, Metric::Memory, Metric::Load, Metric::Cpu, Metric::Mix];
    metrics.into_iter().find(|metric| metric.to_string() == text).ok_or("use disk, memory, load, cpu or mix")
}

/// Remove a set, with its policy and all its objects.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDataSet {
    /// The name of the set.
    pub set: Text<SetName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemovedDataSet {
    pub set: String,
    pub removed: bool,
}

impl ApiOperation for RemoveDataSet {
    const SPEC: Spec =
        Spec::new("remove_data_set", Method::Delete, "data/set", Run).about("set").for_class(Copies::NAME);
    type Response = RemovedDataSet;

    async fn run(self, cx: &Context) -> Result<RemovedDataSet, ApiError> {
        cx.calls().await?.remove_data_set(&self.set).await?;
        Ok(RemovedDataSet { set: self.set.to_string(), removed: true })
    }
}

/// Get a set's health: its state, its unavailable shards, and the replicas on each worker.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetDataSetHealth {
    /// The name of the set.
    pub set: Text<SetName>,
}

impl ApiOperation for GetDataSetHealth {
    const SPEC: Spec = Spec::get("get_data_set_health", "data/health");
    type Response = DataSetHealth;

    async fn run(self, cx: &Context) -> Result<DataSetHealth, ApiError> {
        Ok(DataSetHealth::new(&self.set, &cx.calls().await?.data_set_health(&self.set).await?))
    }
}

/// Move a set's replicas off a worker, which stays excluded from the set until it is allowed again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveDataSet {
    /// The name of the set.
    pub set: Text<SetName>,
    /// The worker to move the replicas off.
    pub from: Option<Text<NodeId>>,
    /// Instead of `from`: a worker that may hold replicas of the set again.
    pub allow: Option<Text<NodeId>>,
    /// The time to wait for the move to finish, such as 10m. By default, the request does not wait.
    pub deadline: Option<Text<TimeSpan>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DataSetExclusion {
    pub set: String,
    pub node: String,
    /// Whether the worker is now excluded from the set.
    pub avoided: bool,
}

impl ApiOperation for MoveDataSet {
    // In the node, the wait would continue after the operator has disconnected.
    const SPEC: Spec = Spec::post("move_data_set", "data/move", Run).in_caller();
    type Response = DataSetExclusion;

    async fn run(self, cx: &Context) -> Result<DataSetExclusion, ApiError> {
        let (worker, avoided) = match (self.from, self.allow) {
            (Some(worker), None) => (worker.0, true),
            (None, Some(worker)) => (worker.0, false),
            _ => return Err(ApiError::usage("specify the worker with either ?from= or ?allow=")),
        };
        let calls = cx.calls().await?;
        calls.avoid_data_worker(&self.set, worker.clone(), avoided).await?;
        if let Some(deadline) = self.deadline.filter(|_| avoided) {
            wait_for_move(&calls, &self.set, &worker, deadline.0).await?;
        }
        Ok(DataSetExclusion { set: self.set.to_string(), node: worker.to_string(), avoided })
    }
}

async fn wait_for_move(
    calls: &Calls,
    set: &SetName,
    worker: &NodeId,
    limit: TimeSpan,
) -> Result<(), ApiError> {
    let start = Instant::now();
    loop {
        let shards = calls.data_set_status(set).await?;
        let remaining =
            shards.iter().filter(|shard| shard.copies.iter().any(|replica| replica.worker == *worker));
        let remaining: SortedSet<u8> = remaining.map(|shard| shard.part.number()).collect();
        if remaining.is_empty() {
            return Ok(());
        }
        if start.elapsed() >= *limit {
            let (count, noun) = (remaining.len(), if remaining.len() == 1 { "shard" } else { "shards" });
            return Err(ApiError::failed(format!(
                "{worker} still holds {count} {noun} of {set} after {limit} ({remaining:?}): check that another \
                 worker has free capacity"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
