//! Operations on the cluster state that the control nodes replicate with Raft.

mod history;
pub mod snapshots;

use phalanx::OperatorRole::Admin;
use phalanx::{
    Control, JobSpec, Labels, NodeId, StateEntry, StateError, StateMode, StateStatus, Transaction,
};
use phalanx_base::fields;
use phalanx_batch::internal::ItemLoss;
use phalanx_consensus::RecoverError;
use phalanx_consensus::internal::{CONFLICTS, DISCARDED, DISK_DAMAGE, FORKED};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::history::{CheckState, CreateState, KeepState, MakeStateStrict};
use super::{ApiOperation, Context, Entry, Method, Spec};
use crate::doctor::StateLosses;
use crate::forms::{ApiError, Code, file_of, hex, time};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<GetState>(),
    Entry::of::<CheckState>(),
    Entry::of::<CreateState>(),
    Entry::of::<MakeStateStrict>(),
    Entry::of::<KeepState>(),
    Entry::of::<RecoverState>(),
    Entry::of::<MergeState>(),
    Entry::of::<ListStateConflicts>(),
    Entry::of::<ClearStateConflicts>(),
    Entry::of::<snapshots::SaveSnapshot>(),
    Entry::of::<snapshots::ReadSnapshot>(),
    Entry::of::<snapshots::StageSnapshot>(),
    Entry::of::<snapshots::RestoreSnapshot>(),
];

/// The maximum number of conflicts in one response.
const CONFLICTS_MAX: usize = 1_000;

/// The maximum size of the values in one response. It exceeds the size limit of a single value.
const CONFLICT_BYTES_MAX: usize = 4 << 20;

/// Get the serving node's view of the cluster state: its mode, leader, members and size. Needs no quorum.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetState {}

/// One control node's view of the replication of the cluster state.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStateView {
    /// `unformed`, `single-voter` or `quorum`.
    pub mode: String,
    /// The leader, if the node is in contact with one that has a quorum.
    pub leader: Option<String>,
    /// The voters and learners. Empty while the node is joining a group.
    pub members: Vec<StateMemberView>,
    /// The revision of the node's replica.
    pub revision: u64,
    /// The size of all keys and values, as counted toward the quota.
    pub bytes: u64,
    pub quota_bytes: u64,
    /// The number of values that lost a merge, and are kept for review.
    pub conflicts: u64,
    /// The reason why the node cannot use its replica.
    pub storage_error: Option<String>,
    /// The live control nodes that cannot use their replicas.
    pub failing: Vec<String>,
    /// The live control nodes that have another state, which only an operator can merge or discard.
    pub rivals: Vec<String>,
    /// Whether the cluster is strict. A node of version 0.1.13 reports neither this key nor the following ones.
    pub strict: Option<bool>,
    /// Whether the node's replica survives a restart.
    #[serde(default)]
    pub durable: bool,
    /// Whether forks are detected, which begins once all control nodes are upgraded or removed.
    #[serde(default)]
    pub detects_forks: bool,
    /// The number of further control nodes that can fail without stopping writes. Null while there are no writes.
    pub tolerated_failures: Option<usize>,
    /// The reason why the node serves no reads and writes, even if it has a leader.
    pub blocked: Option<String>,
    /// The live control nodes whose replicas have forked from this node's.
    #[serde(default)]
    pub forked: Vec<String>,
    /// The live control nodes of version 0.1.13 or earlier.
    #[serde(default)]
    pub outdated: Vec<String>,
    /// The live control nodes that lack the setting `strict-state`.
    #[serde(default)]
    pub lenient: Vec<String>,
}

/// A control node that has a replica of the cluster state.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StateMemberView {
    pub node: String,
    /// Whether the node is a voter. Otherwise it is a learner.
    pub voter: bool,
    pub reachable: bool,
    /// The number of log entries that the node lacks, if the leader has reported it.
    pub lag: Option<u64>,
}

impl ClusterStateView {
    /// Returns a node's view without contacting the leader, and therefore without the lag of the members.
    #[must_use]
    pub fn local(control: &Control) -> Self {
        Self::new(control, control.consensus().local_status())
    }

    /// Returns whether the node belongs to a group.
    #[must_use]
    pub fn is_formed(&self) -> bool {
        self.mode != "unformed"
    }

    fn new(control: &Control, status: StateStatus) -> Self {
        let mode = match status.mode {
            StateMode::Unformed => "unformed",
            StateMode::SingleVoter => "single-voter",
            StateMode::Quorum => "quorum",
            _ => "unknown",
        };
        let members = status.members.iter().map(|member| StateMemberView {
            node: member.node.to_string(),
            voter: member.is_voter,
            reachable: member.is_reachable,
            lag: member.lag,
        });
        Self {
            mode: mode.to_owned(),
            leader: status.leader.as_ref().map(ToString::to_string),
            members: members.collect(),
            revision: status.revision,
            bytes: status.bytes,
            quota_bytes: status.quota,
            conflicts: status.conflicts,
            tolerated_failures: tolerated_failures(&status),
            storage_error: status.storage_error,
            failing: names(&status.failing),
            rivals: names(&status.rivals),
            strict: Some(status.is_strict),
            durable: control.is_durable(),
            detects_forks: status.has_epochs,
            blocked: status.obstacle.map(|obstacle| obstacle.to_string()),
            forked: names(&status.forked),
            outdated: names(&status.outdated),
            lenient: names(&status.lenient),
        }
    }
}

fn tolerated_failures(status: &StateStatus) -> Option<usize> {
    status.leader.as_ref().filter(|_| status.obstacle.is_none())?;
    // In single-voter mode, any learner can take over.
    let is_quorum = status.mode == StateMode::Quorum;
    let counted = status.members.iter().filter(|member| member.is_voter || !is_quorum);
    let needed = if is_quorum { counted.clone().count() / 2 + 1 } else { 1 };
    counted.filter(|member| member.is_reachable).count().checked_sub(needed)
}

impl ApiOperation for GetState {
    const SPEC: Spec = Spec::get("get_state", "state");
    type Response = ClusterStateView;

    async fn run(self, cx: &Context) -> Result<ClusterStateView, ApiError> {
        Ok(ClusterStateView::new(cx.control()?, cx.control()?.consensus().status().await))
    }
}

/// Get the serving node's metrics of the cluster state and of its links. Unlike a call, this needs no other node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetStateMetrics {}

impl ApiOperation for GetStateMetrics {
    const SPEC: Spec = Spec::get("get_state_metrics", "state/metrics");
    type Response = serde_json::Value;

    async fn run(self, cx: &Context) -> Result<serde_json::Value, ApiError> {
        let mut families = cx.control()?.metrics().read().await;
        families.retain(|it| {
            it.name.starts_with("phalanx_state_") || it.name == "phalanx_peer_round_trip_seconds"
        });
        serde_json::to_value(families).map_err(ApiError::failed)
    }
}

/// Restart the cluster state from the most advanced reachable replica, after most voters are lost for good.
/// Acknowledged writes may be missing afterwards. Refused while a reachable node has a leader.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverState {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RecoveredState {
    /// The control node whose replica was used. Acknowledged writes that it lacked are missing.
    pub source: String,
}

impl ApiOperation for RecoverState {
    const SPEC: Spec = Spec::post("recover_state", "state/recover", Admin);
    type Response = RecoveredState;

    async fn run(self, cx: &Context) -> Result<RecoveredState, ApiError> {
        let is_forked = !cx.control()?.consensus().local_status().forked.is_empty();
        match cx.control()?.recover().await {
            Ok((source, removed)) => {
                if is_forked {
                    cx.warn(format!("to resolve the fork, now run `phalanx state keep` or `phalanx state merge` on {source}"));
                }
                if !removed.is_empty() {
                    cx.warn(format!(
                        "removed the dead control nodes from the cluster: {}",
                        names(&removed).join(", ")
                    ));
                }
                Ok(RecoveredState { source: source.to_string() })
            }
            Err(error @ RecoverError::Unavailable) => Err(ApiError::new(Code::Unreachable, error)),
            Err(error) => Err(ApiError::failed(error)),
        }
    }
}

/// Merge all rival groups into the serving node's group. For each key, the later write wins.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MergeState {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MergedState {
    /// The number of rival groups.
    pub groups: usize,
    /// The live control nodes of those groups. They join shortly afterwards.
    pub nodes: Vec<String>,
}

impl ApiOperation for MergeState {
    const SPEC: Spec = Spec::post("merge_state", "state/merge", Admin);
    type Response = MergedState;

    async fn run(self, cx: &Context) -> Result<MergedState, ApiError> {
        let consensus = cx.control()?.consensus();
        let nodes = names(&consensus.local_status().rivals);
        history::check_leader(cx).await?;
        match consensus.absorb_rivals().await? {
            0 => Err(ApiError::failed(
                "there is nothing to merge: this node sees no rival group; if the other control nodes are not \
                 connected yet, run `phalanx join` first",
            )),
            groups => Ok(MergedState { groups, nodes }),
        }
    }
}

/// List the values that lost a merge, oldest first, from the serving node's replica. A response has at most
/// 1000 values and 4 MiB of them.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListStateConflicts {
    /// The number of values to skip.
    pub skip: Option<usize>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StateConflicts {
    pub conflicts: Vec<StateConflictView>,
    /// The number of further values, which did not fit into this response.
    pub remaining: usize,
}

/// A value that lost a merge. `value` is a job as a job file, a node's labels, or any other value that is valid
/// UTF-8. `value_hex` has the stored bytes if `value` is absent or incomplete.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StateConflictView {
    /// The key that had the value. The keys of applications begin with `app/`.
    pub key: String,
    /// The time of the losing write.
    pub written: Option<String>,
    pub value_bytes: u64,
    pub value: Option<String>,
    pub value_hex: Option<String>,
    /// A description of what was lost.
    pub explanation: Option<String>,
}

impl StateConflictView {
    fn new(entry: &StateEntry, loss: Option<&ItemLoss>) -> Self {
        let (unix_ms, key) = split_conflict(entry);
        let (value, value_hex) = match decode_record(key, &entry.value) {
            Some((text, is_complete)) => {
                (Some(text), (!is_complete).then(|| phalanx_base::hex::encode(&entry.value)))
            }
            None => (String::from_utf8(entry.value.to_vec()).ok(), hex(&entry.value)),
        };
        Self {
            key: key.to_owned(),
            written: unix_ms.parse().ok().map(time),
            value_bytes: entry.value.len() as u64,
            value,
            value_hex,
            explanation: Some(explain(key, &entry.value, loss)),
        }
    }
}

/// Returns the time and the original key of a conflict.
fn split_conflict(entry: &StateEntry) -> (&str, &str) {
    let name = entry.key.strip_prefix(CONFLICTS).unwrap_or(&entry.key);
    name.split_once('/').unwrap_or(("", name))
}

fn explain(key: &str, value: &[u8], loss: Option<&ItemLoss>) -> String {
    match (key.strip_prefix(DISCARDED), key.strip_prefix(FORKED), key.strip_prefix(DISK_DAMAGE), loss) {
        (Some(node), ..) if value.is_empty() => {
            format!("{node} discarded writes, and had no disk to save them")
        }
        (Some(node), ..) => {
            format!("{node} discarded writes, and saved them in {}", String::from_utf8_lossy(value))
        }
        (_, Some(node), ..) => format!("the replica of {node} had forked, and was merged"),
        (.., Some(node), _) => {
            format!("{node} found damage on its disk, and lost any writes that only it had")
        }
        (.., Some(loss)) => format!("batch {} lost accepted items, and will not succeed", loss.name),
        _ if value.is_empty() => "a later write replaced a deletion or an empty value".to_owned(),
        _ => "a later change replaced this value, or records that belong to it".to_owned(),
    }
}

/// Name the nodes and batches that the conflicts report. Unlike their values, these are not secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListStateLosses {}

impl ApiOperation for ListStateLosses {
    const SPEC: Spec = Spec::get("list_state_losses", "state/losses");
    type Response = StateLosses;

    async fn run(self, cx: &Context) -> Result<StateLosses, ApiError> {
        let consensus = cx.control()?.consensus();
        let entries = consensus.local_entries(CONFLICTS.to_owned()).await?;
        let nodes = |notice| {
            entries
                .iter()
                .filter_map(|it| Some(split_conflict(it).1.strip_prefix(notice)?.to_owned()))
                .collect()
        };
        let batches = ItemLoss::all(consensus).await?.into_values().map(|loss| loss.name).collect();
        Ok(StateLosses {
            discarded: nodes(DISCARDED),
            merged: nodes(FORKED),
            batches,
            damaged: nodes(DISK_DAMAGE),
        })
    }
}

/// The encoding of a value in `core/jobs/`.
#[derive(Deserialize)]
enum StoredJob {
    Job(JobSpec),
    Removing(JobSpec),
}

/// Returns a job or a node's labels as text, and whether that text is complete.
fn decode_record(key: &str, value: &[u8]) -> Option<(String, bool)> {
    match key.strip_prefix("core/")?.split_once('/')?.0 {
        "jobs" => {
            let (note, file) = match fields::decode(value).ok()? {
                StoredJob::Job(spec) => ("", file_of(&spec)),
                StoredJob::Removing(spec) => ("# This job was being removed.\n", file_of(&spec)),
            };
            Some((format!("{note}{}", file.text), file.is_whole))
        }
        "labels" => Some((postcard::from_bytes::<Labels>(value).ok()?.to_string(), true)),
        _ => None,
    }
}

impl ApiOperation for ListStateConflicts {
    // The values may be secret.
    const SPEC: Spec = Spec::new("list_state_conflicts", Method::Get, "state/conflicts", Admin);
    type Response = StateConflicts;

    async fn run(self, cx: &Context) -> Result<StateConflicts, ApiError> {
        let mut entries = cx.control()?.consensus().local_entries(CONFLICTS.to_owned()).await?;
        let losses = ItemLoss::all(cx.control()?.consensus()).await?;
        // A zero byte begins the name of an object's child record, such as an instance of a job.
        entries.retain(|entry| !entry.key.contains('\0'));
        let entries = entries.get(self.skip.unwrap_or(0)..).unwrap_or_default();
        let mut bytes = 0;
        let page = entries.iter().take(CONFLICTS_MAX).take_while(|entry| {
            bytes += entry.value.len();
            bytes <= CONFLICT_BYTES_MAX
        });
        let conflicts: Vec<_> = page.map(|it| StateConflictView::new(it, losses.get(&it.key))).collect();
        Ok(StateConflicts { remaining: entries.len() - conflicts.len(), conflicts })
    }
}

/// Delete all values that lost a merge.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClearStateConflicts {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ClearedStateConflicts {
    /// The number of deleted values.
    pub cleared: u64,
}

impl ApiOperation for ClearStateConflicts {
    const SPEC: Spec = Spec::new("clear_state_conflicts", Method::Delete, "state/conflicts", Admin);
    type Response = ClearedStateConflicts;

    async fn run(self, cx: &Context) -> Result<ClearedStateConflicts, ApiError> {
        let consensus = cx.control()?.consensus();
        consensus.catch_up().await?;
        let cleared = consensus.local_status().conflicts;
        // Even a write that changes nothing would form a group in a cluster that has none.
        if cleared > 0 {
            let (losses, clear) =
                (ItemLoss::all(consensus).await?, Transaction::new().delete_prefix(CONFLICTS));
            consensus.commit_large(losses.values().fold(clear, |all, loss| loss.persist(all))).await?;
        }
        Ok(ClearedStateConflicts { cleared })
    }
}

impl From<StateError> for ApiError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Stopped => Self::new(Code::Unreachable, error),
            _ => Self::of_state(error.state_fault(), error),
        }
    }
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod follower_tests;
#[cfg(test)]
mod tests;
