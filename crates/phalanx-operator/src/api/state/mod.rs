//! Operations on the cluster state that the control nodes replicate with Raft.

pub mod snapshots;

use phalanx::OperatorRole::Admin;
use phalanx::{
    Control, JobSpec, Labels, NodeId, StateEntry, StateError, StateMode, StateStatus, Transaction,
};
use phalanx_base::fields;
use phalanx_consensus::RecoverError;
use phalanx_consensus::internal::CONFLICTS;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ApiOperation, Context, Entry, Method, Spec};
use crate::forms::{ApiError, Code, file_of, hex, time};

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<GetState>(),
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
    /// The live control nodes that belong to another quorum group, with a state of its own.
    pub rivals: Vec<String>,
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
        Self::new(control.consensus().local_status())
    }

    fn new(status: StateStatus) -> Self {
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
            storage_error: status.storage_error,
            failing: names(&status.failing),
            rivals: names(&status.rivals),
        }
    }
}

impl ApiOperation for GetState {
    const SPEC: Spec = Spec::get("get_state", "state");
    type Response = ClusterStateView;

    async fn run(self, cx: &Context) -> Result<ClusterStateView, ApiError> {
        Ok(ClusterStateView::new(cx.control()?.consensus().status().await))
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
        match cx.control()?.recover().await {
            Ok((source, removed)) => {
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
    /// The live control nodes of those groups. They join, and import their keys, shortly afterwards.
    pub nodes: Vec<String>,
}

impl ApiOperation for MergeState {
    const SPEC: Spec = Spec::post("merge_state", "state/merge", Admin);
    type Response = MergedState;

    async fn run(self, cx: &Context) -> Result<MergedState, ApiError> {
        let consensus = cx.control()?.consensus();
        let nodes = names(&consensus.local_status().rivals);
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
}

impl StateConflictView {
    fn new(entry: &StateEntry) -> Self {
        let name = entry.key.strip_prefix(CONFLICTS).unwrap_or(&entry.key);
        let (unix_ms, key) = name.split_once('/').unwrap_or(("", name));
        let (value, value_hex) = match decode_record(key, &entry.value) {
            Some((text, is_complete)) => {
                (Some(text), (!is_complete).then(|| snapshots::to_hex(&entry.value)))
            }
            None => (String::from_utf8(entry.value.to_vec()).ok(), hex(&entry.value)),
        };
        Self {
            key: key.to_owned(),
            written: unix_ms.parse().ok().map(time),
            value_bytes: entry.value.len() as u64,
            value,
            value_hex,
        }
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
        // A zero byte begins the name of an object's child record, such as an instance of a job.
        entries.retain(|entry| !entry.key.contains('\0'));
        let entries = entries.get(self.skip.unwrap_or(0)..).unwrap_or_default();
        let mut bytes = 0;
        let page = entries.iter().take(CONFLICTS_MAX).take_while(|entry| {
            bytes += entry.value.len();
            bytes <= CONFLICT_BYTES_MAX
        });
        let conflicts: Vec<_> = page.map(StateConflictView::new).collect();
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
            consensus.commit(Transaction::new().delete_prefix(CONFLICTS)).await?;
        }
        Ok(ClearedStateConflicts { cleared })
    }
}

impl From<StateError> for ApiError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::NoQuorum { .. } => Self::new(Code::NoQuorum, error),
            StateError::Unknown | StateError::Stopped => Self::new(Code::Unreachable, error),
            _ => Self::failed(error),
        }
    }
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests;
