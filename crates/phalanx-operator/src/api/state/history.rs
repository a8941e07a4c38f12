//! Operations that create, check and choose the history of the cluster state.

use std::time::Duration;

use phalanx::OperatorRole::Admin;
use phalanx::{StateError, StateMode};
use phalanx_consensus::internal::HistoryError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{ClusterStateView, MergedState, names};
use crate::api::{ApiOperation, Context, Spec};
use crate::forms::{ApiError, Code};

/// How long a check waits for its commits. It outlasts the failover from a leader whose disk hangs.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a decision waits for a leader, as just after a recovery.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Check that the cluster can commit a write through the serving node, within ten seconds. No key changes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckState {
    /// Also compare the hashes of the replicas. The response lists the nodes that differ as `forked`.
    #[serde(default)]
    pub compare: bool,
}

impl ApiOperation for CheckState {
    const SPEC: Spec = Spec::get("check_state", "state/check");
    type Response = ClusterStateView;

    async fn run(self, cx: &Context) -> Result<ClusterStateView, ApiError> {
        if !cx.is_in_node() {
            let message = "cannot test a write: that needs an agent of version 0.1.14 or later; `phalanx state` \
                           shows whether the cluster has a leader";
            return Err(ApiError::new(Code::Unsupported, message));
        }
        let control = cx.control()?;
        let (consensus, status) = (control.consensus(), control.consensus().local_status());
        if let Some(obstacle) = status.obstacle {
            return Err(ApiError::new(Code::NoQuorum, obstacle));
        }
        let check = async {
            // A write would create a group. A read succeeds only if the node may create one, or has joined one.
            if status.mode == StateMode::Unformed && status.storage_error.is_none() {
                return control.records().catch_up().await.map_err(ApiError::from);
            }
            // The outcome of an empty write does not matter, so an unknown one is a plain failure.
            let failed = |error| match error {
                StateError::Unknown => {
                    ApiError::new(Code::NoQuorum, "contact with the leader was lost during a test write")
                }
                error => ApiError::new(Code::NoQuorum, error),
            };
            consensus.check_writable().await.map_err(failed)?;
            if self.compare { consensus.compare_replicas().await.map_err(failed) } else { Ok(()) }
        };
        let late = format!("the cluster state has not committed a write within {CHECK_TIMEOUT:?}");
        timeout(CHECK_TIMEOUT, check).await.map_err(|_| ApiError::new(Code::NoQuorum, late))??;
        Ok(ClusterStateView::local(control))
    }
}

/// Create an empty cluster state on a control node that waits for one. Refused if a reachable node has state.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateState {}

impl ApiOperation for CreateState {
    const SPEC: Spec = Spec::post("create_state", "state/create", Admin);
    type Response = ClusterStateView;

    async fn run(self, cx: &Context) -> Result<ClusterStateView, ApiError> {
        let control = cx.control()?;
        control.consensus().create().await?;
        control.consensus().catch_up().await?;
        Ok(ClusterStateView::local(control))
    }
}

/// Make the cluster strict: no node takes over, shrinks or merges the state by itself. This cannot be undone.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MakeStateStrict {}

impl ApiOperation for MakeStateStrict {
    const SPEC: Spec = Spec::post("make_state_strict", "state/strict", Admin);
    type Response = ClusterStateView;

    async fn run(self, cx: &Context) -> Result<ClusterStateView, ApiError> {
        let control = cx.control()?;
        let consensus = control.consensus();
        if !control.records().status().borrow().is_on_raft {
            return Err(HistoryError::NoEpochs.into());
        }
        if !consensus.local_status().is_strict {
            consensus.make_strict().await?;
            // The change is committed, and the status follows shortly.
            let _ = timeout(CHECK_TIMEOUT, consensus.status_changes().wait_for(|it| it.is_strict)).await;
        }
        let state = ClusterStateView::local(control);
        if !state.lenient.is_empty() {
            cx.warn(format!(
                "set `strict-state = true` on these control nodes, and restart them one at a time: {}",
                state.lenient.join(", ")
            ));
        }
        Ok(state)
    }
}

/// Choose the serving node's history. The nodes of rival groups save theirs as snapshots, discard it, and join.
/// Workers and logins then accept this history, even if there is no rival.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeepState {}

impl ApiOperation for KeepState {
    const SPEC: Spec = Spec::post("keep_state", "state/keep", Admin);
    type Response = MergedState;

    async fn run(self, cx: &Context) -> Result<MergedState, ApiError> {
        let consensus = cx.control()?.consensus();
        let nodes = names(&consensus.local_status().rivals);
        check_leader(cx).await?;
        Ok(MergedState { groups: consensus.keep().await?, nodes })
    }
}

/// Fails if the node has rivals, but no leader to commit a decision about them.
pub(super) async fn check_leader(cx: &Context) -> Result<(), ApiError> {
    let mut status = cx.control()?.consensus().status_changes();
    let can_decide = status.wait_for(|now| now.leader.is_some() || now.rivals.is_empty());
    if timeout(ELECTION_TIMEOUT, can_decide).await.is_err() {
        let message =
            "this node's side has no leader; start its other voters, or run `phalanx recover` here first";
        return Err(ApiError::new(Code::NoQuorum, message));
    }
    Ok(())
}

impl From<HistoryError> for ApiError {
    fn from(error: HistoryError) -> Self {
        match error {
            HistoryError::State(error) => error.into(),
            HistoryError::Unreachable => Self::new(Code::Unreachable, error),
            _ => Self::failed(error),
        }
    }
}
