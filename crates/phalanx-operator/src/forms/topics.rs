//! JSON views of topic subscriptions and messages.

use std::collections::BTreeMap;

use phalanx::NodeId;
use phalanx_topics::{Filter, Qos};
use serde_json::{Value, json};

use super::{add, hex};
use crate::{NodeTopics, ToldMessage};

/// For each topic filter, the number of subscribers at each node.
pub type Filters<'a> = BTreeMap<&'a Filter, Vec<(&'a NodeId, u64)>>;

/// Groups the subscriptions of all nodes by filter.
#[must_use]
pub fn filters(reports: &[(NodeId, NodeTopics)]) -> Filters<'_> {
    let mut filters = Filters::new();
    for (node, topics) in reports {
        for (filter, count) in &topics.filters {
            filters.entry(filter).or_default().push((node, *count));
        }
    }
    filters
}

/// Returns the JSON view of the subscriptions, each control node's counters, and the nodes that did not
/// respond.
#[must_use]
pub fn topics(reports: &[(NodeId, NodeTopics)], unreachable: &[NodeId]) -> Value {
    let filters = filters(reports);
    let filter = |(filter, nodes): (&&Filter, &Vec<(&NodeId, u64)>)| {
        json!({
            "filter": filter.as_str(),
            "subscribers": nodes.iter().map(|(_, count)| count).sum::<u64>(),
            "nodes": nodes.iter().map(|(node, count)| json!({"node": node.as_str(), "subscribers": count})).collect::<Vec<_>>(),
        })
    };
    let node = |(node, topics): &(NodeId, NodeTopics)| {
        let mut view = json!({"node": node.as_str()});
        add(&mut view, json!(topics.figures));
        view
    };
    json!({
        "filters": filters.iter().map(filter).collect::<Vec<_>>(),
        "nodes": reports.iter().map(node).collect::<Vec<_>>(),
        "silent": unreachable.iter().map(NodeId::as_str).collect::<Vec<_>>(),
    })
}

/// Returns the MQTT number of a QoS level: 0, 1 or 2.
#[must_use]
pub fn qos_number(qos: Qos) -> u8 {
    match qos {
        Qos::AtMostOnce => 0,
        Qos::AtLeastOnce => 1,
        Qos::ExactlyOnce => 2,
    }
}

/// Returns the JSON view of a topic message.
#[must_use]
pub fn message(message: &ToldMessage) -> Value {
    json!({
        "topic": message.topic.as_str(),
        "payload": std::str::from_utf8(&message.payload).ok(),
        "payload_hex": hex(&message.payload),
        "retained": message.is_retained,
        "qos": qos_number(message.qos),
        "missed": message.missed,
    })
}
