//! The JSON view of a node's status.

use serde_json::{Value, json};

use super::{add, time, word};
use crate::{Formation, Member, NodeNotice, Part, Status};

/// Returns the JSON view of a node's status and notices.
pub fn status(status: &Status, notices: &[NodeNotice]) -> Value {
    let mut value = json!({
        "cluster": status.cluster,
        "node": status.node.node.as_str(),
        "generation": status.node.generation.to_string(),
        "listen": status.listen.to_string(),
        "version": status.version,
        "ready": status.ready,
        "explanation": status.explanation,
        "notices": notices.iter().map(notice).collect::<Vec<_>>(),
    });
    let more = match &status.part {
        Part::Worker(worker) => json!({
            "role": "worker",
            "status": word(worker.status),
            "owner": worker.owner.as_ref().map(|owner| owner.as_str()),
        }),
        Part::Control(control) => json!({
            "role": "control",
            "cluster_id": control.cluster_id,
            "formation": formation(control.formation),
            "majority": control.majority,
            "hosted": control.hosted,
            "members": control.members.iter().map(member).collect::<Vec<_>>(),
            "discovery": control.discovery.iter().map(|strategy| json!({
                "name": strategy.name,
                "found": strategy.found,
                "error": strategy.error,
            })).collect::<Vec<_>>(),
            "sockets": control.sockets.iter().map(|socket| json!({
                "socket": socket.socket.to_string(),
                "node": socket.node.as_ref().map(|node| node.as_str()),
                "error": socket.error,
            })).collect::<Vec<_>>(),
        }),
    };
    add(&mut value, more);
    value
}

fn notice(notice: &NodeNotice) -> Value {
    json!({"notice": notice.kind, "since": time(notice.since_unix_ms), "text": notice.text})
}

fn formation(formation: Formation) -> Value {
    match formation {
        Formation::Forming { seen, expected } => {
            json!({"state": "forming", "seen": seen, "expected": expected})
        }
        Formation::Formed => json!({"state": "formed"}),
        Formation::GaveUp { seen, expected } => {
            json!({"state": "gave-up", "seen": seen, "expected": expected})
        }
    }
}

/// Returns the JSON view of a control node's membership record.
pub(super) fn member(member: &Member) -> Value {
    json!({
        "node": member.node.node.as_str(),
        "generation": member.node.generation.to_string(),
        "liveness": member.liveness.as_str(),
        "state": member.state.map(|state| state.as_str()),
        "addresses": member.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "weight": member.weight,
        "zone": member.zone,
    })
}
