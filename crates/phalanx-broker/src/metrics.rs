//! The metrics of topics and MQTT clients.

use phalanx_node::internal::{Families, metric_definitions};

use crate::input::TopicsStatus;

metric_definitions! {
    TOPIC_FILTERS "phalanx_topic_filters" Gauge Control [] "Topic filters with subscribers at this control node."
    TOPIC_RETAINED "phalanx_topic_retained_messages" Gauge Control [] "Retained messages that this control node holds."
    TOPIC_RETAINED_BYTES "phalanx_topic_retained_bytes" Gauge Control [] "The memory used by retained messages."
    TOPIC_OUTBOX_BYTES "phalanx_topic_outbox_bytes" Gauge Control [] "The size of the messages that are queued for other control nodes."
    TOPIC_MESSAGES "phalanx_topic_messages_total" Counter Control ["way"]
        "Messages published at this control node, forwarded to other control nodes, or received from them."
    TOPIC_LOST "phalanx_topic_messages_lost_total" Counter Control ["reason"]
        "Messages that did not reach a subscriber or could not be retained."
    MQTT_CLIENTS "phalanx_mqtt_clients" Gauge Control ["state"] "MQTT clients of this control node."
    MQTT_MESSAGES "phalanx_mqtt_messages_total" Counter Control ["direction"] "Messages received from and sent to MQTT clients."
    MQTT_DROPPED "phalanx_mqtt_messages_dropped_total" Counter Control ["reason"]
        "Messages to or from MQTT clients that were dropped or rejected."
    MQTT_CLOSED "phalanx_mqtt_connections_closed_total" Counter Control ["reason"]
        "MQTT connections that this control node closed."
    MQTT_DURABLE "phalanx_mqtt_durable_sessions" Gauge Control [] "MQTT sessions in the cluster state, on all control nodes."
    MQTT_LOG_BYTES "phalanx_mqtt_log_bytes" Gauge Control [] "The size of the messages that the cluster state holds for MQTT sessions."
    MQTT_LOG_CAPACITY "phalanx_mqtt_log_capacity_bytes" Gauge Control [] "The size of those messages at which further ones are refused."
    MQTT_CANNOT_PERSIST "phalanx_mqtt_cannot_persist" Gauge Control []
        "1 while this control node refuses messages for persistent sessions because it cannot store them."
    MQTT_MOVED "phalanx_mqtt_sessions_moved_total" Counter Control []
        "MQTT sessions that moved here from other control nodes."
}

/// Adds the metrics of topics and MQTT clients.
pub(crate) fn collect(families: &mut Families, status: &TopicsStatus) {
    let exchange = &status.exchange;
    families.count(TOPIC_FILTERS, &[], exchange.routes);
    families.count(TOPIC_RETAINED, &[], exchange.retained);
    families.count(TOPIC_RETAINED_BYTES, &[], exchange.retained_bytes);
    families.count(TOPIC_OUTBOX_BYTES, &[], exchange.outbox_bytes);
    for (direction, count) in [
        ("published", exchange.published),
        ("forwarded", exchange.forwarded),
        ("received", exchange.received),
    ] {
        families.count(TOPIC_MESSAGES, &[direction], count);
    }
    for (reason, count) in [
        ("not_forwarded", exchange.lost),
        ("slow_subscriber", status.missed),
        ("not_retained", exchange.not_retained),
    ] {
        families.count(TOPIC_LOST, &[reason], count);
    }
    let clients = &status.clients;
    let away = clients.clients.saturating_sub(clients.connected);
    families.count(MQTT_CLIENTS, &["connected"], clients.connected as u64);
    families.count(MQTT_CLIENTS, &["away"], away as u64);
    families.count(MQTT_MESSAGES, &["in"], clients.received);
    families.count(MQTT_MESSAGES, &["out"], clients.sent);
    for (reason, count) in [
        ("queue_full", clients.overflowed),
        ("away", clients.away),
        ("expired", clients.expired),
        ("too_large", clients.oversized),
        ("denied", clients.denied),
        ("refused", clients.refused),
    ] {
        families.count(MQTT_DROPPED, &[reason], count);
    }
    families.count(MQTT_CLOSED, &["taken_over"], clients.taken_over);
    families.count(MQTT_CLOSED, &["malformed"], clients.malformed);
    families.count(MQTT_DURABLE, &[], clients.durable_sessions as u64);
    families.count(MQTT_LOG_BYTES, &[], clients.log_bytes as u64);
    families.count(MQTT_LOG_CAPACITY, &[], clients.log_capacity as u64);
    families.count(MQTT_CANNOT_PERSIST, &[], u64::from(clients.cannot_persist));
    families.count(MQTT_MOVED, &[], clients.moved);
}
