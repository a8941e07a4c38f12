//! Operations on the cluster as a whole: its status, its membership, and broadcasts.

mod findings;
mod orphans;
mod releases;
mod removal;
mod status;

use std::time::Duration;

use phalanx::Address;
use phalanx::OperatorRole::Admin;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

pub use self::findings::{FindingView, ListFindings, gather};
pub use self::releases::{MemberVersionView, VersionsView};
pub use self::removal::{RemoveControlNode, RemovedNode};
pub(crate) use self::status::find_node_without;
pub use self::status::{ControlView, DiscoveryView, GetDiscovery, GetStatus, MemberView, StatusView};
use super::{ApiOperation, Context, Entry, Notice, Spec, Text};
use crate::REQUEST_BYTES_MAX;
use crate::forms::ApiError;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<GetStatus>(),
    Entry::of::<GetDiscovery>(),
    Entry::of::<ListFindings>(),
    Entry::of::<JoinCluster>(),
    Entry::of::<LeaveCluster>(),
    Entry::of::<RemoveControlNode>(),
    Entry::of::<Broadcast>(),
];

/// Timeout for a node to leave. The node takes up to a minute to hand over its workers, and then waits for
/// its tasks to end.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(90);

/// Connect the serving node to other nodes, merging their clusters.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinCluster {
    /// The address of a control node to connect to, or of a worker to add.
    pub address: Vec<Text<Address>>,
}

/// The node that was reached at an address, or the connection error.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JoinOutcome {
    pub address: String,
    pub node: Option<String>,
    pub error: Option<String>,
}

impl ApiOperation for JoinCluster {
    const SPEC: Spec = Spec::post("join_cluster", "cluster/join", Admin).audited_as("join");
    type Response = Vec<JoinOutcome>;

    fn subject(&self) -> String {
        self.address.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    async fn run(self, cx: &Context) -> Result<Vec<JoinOutcome>, ApiError> {
        let addresses = self.address.into_iter().map(|address| address.0).collect();
        let outcomes = cx.join(addresses).await?.into_iter().map(|joined| JoinOutcome {
            address: joined.address.to_string(),
            node: joined.outcome.as_ref().ok().map(ToString::to_string),
            error: joined.outcome.err(),
        });
        Ok(outcomes.collect())
    }
}

/// Make the serving node leave its cluster gracefully and exit.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaveCluster {
    /// Whether to wait until the node has left. An HTTP request cannot, because the node may be serving it.
    #[serde(skip)]
    pub wait: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LeftNode {
    pub node: String,
    pub left: bool,
}

impl ApiOperation for LeaveCluster {
    const SPEC: Spec = Spec::post("leave_cluster", "cluster/leave", Admin).in_caller();
    type Response = LeftNode;

    async fn run(self, cx: &Context) -> Result<LeftNode, ApiError> {
        let node = cx.status().await?.node.node.to_string();
        if let Some(service) = cx.service() {
            service.leave().await?.cancel();
            return Ok(LeftNode { node, left: true });
        }
        let mut client = cx.client().await?;
        client.leave().await?;
        if self.wait {
            let lines = vec![format!("{node} is leaving")];
            cx.notify(Notice::Progress { json: serde_json::Value::Null, lines, is_last: true });
            timeout(LEAVE_TIMEOUT, client.closed()).await.map_err(|_| {
                ApiError::failed("timed out waiting for the node to leave: see its log for the cause")
            })?;
        }
        Ok(LeftNode { node, left: true })
    }
}

/// Broadcast the request body as a message to all nodes of the cluster.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Broadcast {
    /// The name of the message.
    pub name: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BroadcastMessage {
    pub name: String,
    pub payload_bytes: usize,
}

impl ApiOperation for Broadcast {
    const SPEC: Spec = Spec::post("broadcast", "cluster/publish", Admin).with_body(REQUEST_BYTES_MAX);
    type Response = BroadcastMessage;

    async fn run(self, cx: &Context) -> Result<BroadcastMessage, ApiError> {
        cx.publish(&self.name, cx.body()).await?;
        Ok(BroadcastMessage { name: self.name, payload_bytes: cx.body().len() })
    }
}
