//! The handler that reports a node's status and its view of the cluster.

use phalanx::Control;

use crate::convert::{liveness, member_state};
use crate::{ControlStatus, Formation, Member, Operated, Part, Status, WorkerStatus, discovery};

impl Operated {
    /// Returns the node's status and its view of the cluster.
    pub async fn status(&self) -> Status {
        let readiness = self.readiness();
        let (cluster, node, listen, role_status) = match self {
            Self::Control(control) => (
                control.cluster_name(),
                control.boot(),
                control.local_addr(),
                Part::Control(control_status(control).await),
            ),
            Self::Worker { worker, cluster } => (
                cluster.as_str(),
                worker.boot(),
                worker.local_addr(),
                Part::Worker(WorkerStatus { status: worker.status(), owner: worker.owner() }),
            ),
        };
        Status {
            cluster: cluster.to_owned(),
            node: node.clone(),
            listen,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ready: readiness.ready,
            explanation: readiness.explanation,
            part: role_status,
        }
    }
}

async fn control_status(control: &Control) -> ControlStatus {
    let hosted = control.workers().await.iter().filter(|worker| worker.hosted.is_some()).count();
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let formation = match *control.formation().borrow() {
        phalanx::Formation::Forming { seen, expected, .. } => {
            Formation::Forming { seen: count(seen), expected: count(expected) }
        }
        phalanx::Formation::Formed => Formation::Formed,
        phalanx::Formation::GaveUp { seen, expected } => {
            Formation::GaveUp { seen: count(seen), expected: count(expected) }
        }
    };
    let (discovery, sockets) = discovery::status(control);
    ControlStatus {
        cluster_id: control.cluster_id().to_string(),
        formation,
        majority: control.cluster().borrow().majority,
        members: members(control),
        hosted: count(hosted),
        discovery,
        sockets,
    }
}

/// Returns the control nodes that `control` knows, sorted by name.
pub(super) fn members(control: &Control) -> Vec<Member> {
    let view = control.cluster().borrow().clone();
    let member = |member: &phalanx::MemberView| {
        let entry = view.roster.entries().iter().find(|entry| entry.node == member.boot.node);
        let addresses = match entry {
            Some(entry) => entry.addresses.iter().cloned().collect(),
            None => member.address.iter().cloned().collect(),
        };
        Member {
            node: member.boot.clone(),
            liveness: liveness(member.liveness),
            state: entry.map(|entry| member_state(entry.state)),
            addresses,
            weight: entry.map_or(1, |entry| entry.weight),
            zone: entry.map(|entry| entry.zone.clone()).unwrap_or_default(),
        }
    };
    view.members.iter().map(member).collect()
}
