//! A node's status and discovery results.

use phalanx_base::release::Feature;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::findings::query_metrics;
use super::releases::{MemberVersionView, VersionsView, has};
use crate::api::state::ClusterStateView;
use crate::api::{ApiOperation, Context, Spec};
use crate::doctor::build_version;
use crate::forms::{ApiError, time, word};
use crate::{ControlStatus, Formation, Liveness, Member, NodeNotice, Part, Status};

/// Get the serving node's status and its view of the cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetStatus {}

impl ApiOperation for GetStatus {
    const SPEC: Spec = Spec::get("get_status", "status");
    type Response = StatusView;

    async fn run(self, cx: &Context) -> Result<StatusView, ApiError> {
        let status = cx.status().await?;
        let cluster_state = cx.control().ok().map(ClusterStateView::local);
        let versions = cx.control().ok().map(|control| VersionsView::new(control.releases()));
        let gossip_backend = cx.control().is_ok_and(|control| {
            let records = control.records().status();
            let records = records.borrow();
            // A node that is still starting has not learned the versions of the others.
            status.ready && records.has_settled && !records.is_on_raft
        });
        Ok(StatusView {
            cluster_state,
            versions,
            gossip_backend,
            ..StatusView::new(&status, &cx.notices().await?)
        })
    }
}

/// Get the latest result of each discovery strategy, and the control nodes that responded at the discovered
/// addresses.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetDiscovery {}

impl ApiOperation for GetDiscovery {
    const SPEC: Spec = Spec::get("get_discovery", "discovery");
    type Response = DiscoveryView;

    async fn run(self, cx: &Context) -> Result<DiscoveryView, ApiError> {
        Ok(GetStatus {}.run(cx).await?.control.map(|control| control.discovery).unwrap_or_default())
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StatusView {
    pub cluster: String,
    pub node: String,
    pub generation: String,
    pub listen: String,
    pub version: String,
    /// `control` or `worker`. Each role has further keys of its own.
    pub role: String,
    pub ready: bool,
    /// Why the node is ready, or is not.
    pub explanation: String,
    pub notices: Vec<NoticeView>,
    /// The node's view of the cluster state, without the lag of the members. Absent for a worker, and for a
    /// control node that is too old to have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_state: Option<ClusterStateView>,
    /// The versions of the control nodes. Absent for a worker, and for a control node before 0.1.16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<VersionsView>,
    /// Present and true while a control node runs an older version, or this node has not finished its switch to
    /// Raft. Changes of jobs and other records are then refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gossip_backend: bool,
    #[serde(flatten)]
    pub control: Option<ControlView>,
    #[serde(flatten)]
    pub worker: Option<WorkerStatusView>,
}

/// A lasting condition of the node that needs an operator's attention.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NoticeView {
    pub notice: String,
    pub since: String,
    pub text: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerStatusView {
    pub status: String,
    pub owner: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ControlView {
    pub cluster_id: String,
    pub formation: FormationView,
    pub majority: bool,
    /// The number of nodes that this control node hosts, including control nodes.
    pub hosted: u64,
    pub members: Vec<MemberView>,
    #[serde(flatten)]
    pub discovery: DiscoveryView,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FormationView {
    /// `forming`, `formed` or `gave-up`.
    pub state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
}

/// A control node's membership record.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MemberView {
    pub node: String,
    pub generation: String,
    pub liveness: String,
    pub state: Option<String>,
    pub addresses: Vec<String>,
    pub weight: u16,
    pub zone: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiscoveryView {
    pub discovery: Vec<StrategyView>,
    pub sockets: Vec<SocketView>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StrategyView {
    pub name: String,
    pub found: u64,
    pub error: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SocketView {
    pub socket: String,
    pub node: Option<String>,
    pub error: Option<String>,
}

/// Like [`StatusView::node_without`], but asks each control node if the serving node has no record of their versions.
pub(crate) async fn find_node_without(
    cx: &Context,
    feature: &Feature,
) -> Result<Option<MemberVersionView>, ApiError> {
    let status = cx.invoke(GetStatus {}).await?;
    let known = status.node_without(feature);
    if known.is_some() || status.versions.is_some() {
        return Ok(known);
    }

    let Part::Control(control) = cx.status().await?.part else { return Ok(None) };
    let replicas = status.cluster_state.unwrap_or_default().members;
    let calls = cx.calls().await?;

    for member in control.members {
        let node = member.node.node;
        let metrics = match member.liveness {
            Liveness::Alive | Liveness::Suspect => query_metrics(&calls, node.clone()).await.1,
            // A node that has left is expected to return only while it has a replica.
            Liveness::Left if !replicas.iter().any(|replica| replica.node == node.as_str()) => continue,
            _ => None,
        };

        let version = metrics.as_deref().and_then(build_version);
        if !version.is_some_and(|version| has(version, feature)) {
            let version = version.map(str::to_owned);
            return Ok(Some(MemberVersionView::outdated(node.to_string(), version)));
        }
    }
    Ok(None)
}

impl StatusView {
    #[must_use]
    pub fn new(status: &Status, notices: &[NodeNotice]) -> Self {
        let notice = |notice: &NodeNotice| NoticeView {
            notice: notice.kind.clone(),
            since: time(notice.since_unix_ms),
            text: notice.text.clone(),
        };
        let (role, control, worker) = match &status.part {
            Part::Control(control) => ("control", Some(control.into()), None),
            Part::Worker(worker) => {
                let owner = worker.owner.as_ref().map(ToString::to_string);
                ("worker", None, Some(WorkerStatusView { status: word(worker.status), owner }))
            }
        };
        Self {
            cluster: status.cluster.clone(),
            node: status.node.node.to_string(),
            generation: status.node.generation.to_string(),
            listen: status.listen.to_string(),
            version: status.version.clone(),
            role: role.to_owned(),
            ready: status.ready,
            explanation: status.explanation.clone(),
            notices: notices.iter().map(notice).collect(),
            cluster_state: None,
            versions: None,
            gossip_backend: false,
            control,
            worker,
        }
    }

    /// Returns a control node that lacks `feature`, or may lack it. A node before 0.1.16 reports only its own version.
    pub(crate) fn node_without(&self, feature: &Feature) -> Option<MemberVersionView> {
        match &self.versions {
            Some(versions) => versions.member_without(feature).cloned(),
            None if has(&self.version, feature) => None,
            None => Some(MemberVersionView::outdated(self.node.clone(), Some(self.version.clone()))),
        }
    }
}

impl From<&ControlStatus> for ControlView {
    fn from(control: &ControlStatus) -> Self {
        let (state, seen, expected) = match control.formation {
            Formation::Forming { seen, expected } => ("forming", Some(seen.into()), Some(expected.into())),
            Formation::Formed => ("formed", None, None),
            Formation::GaveUp { seen, expected } => ("gave-up", Some(seen.into()), Some(expected.into())),
        };
        let discovery = control.discovery.iter().map(|strategy| StrategyView {
            name: strategy.name.clone(),
            found: strategy.found.into(),
            error: strategy.error.clone(),
        });
        let sockets = control.sockets.iter().map(|socket| SocketView {
            socket: socket.socket.to_string(),
            node: socket.node.as_ref().map(ToString::to_string),
            error: socket.error.clone(),
        });
        Self {
            cluster_id: control.cluster_id.clone(),
            formation: FormationView { state: state.to_owned(), seen, expected },
            majority: control.majority,
            hosted: control.hosted.into(),
            members: control.members.iter().map(MemberView::from).collect(),
            discovery: DiscoveryView { discovery: discovery.collect(), sockets: sockets.collect() },
        }
    }
}

impl From<&Member> for MemberView {
    fn from(member: &Member) -> Self {
        Self {
            node: member.node.node.to_string(),
            generation: member.node.generation.to_string(),
            liveness: member.liveness.as_str().to_owned(),
            state: member.state.map(|state| state.as_str().to_owned()),
            addresses: member.addresses.iter().map(ToString::to_string).collect(),
            weight: member.weight,
            zone: member.zone.clone(),
        }
    }
}
