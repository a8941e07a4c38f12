//! The list of the services that run on control nodes and workers.
//!
//! Services start in the listed order, and each phase of a shutdown runs in the reverse order.

pub(crate) mod drain_cancellation;
pub(crate) mod drains;
pub(crate) mod machines;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use phalanx_broker::internal::Remote;
use phalanx_mqtt::ClientSettings;
use phalanx_node::internal::{ControlContext, NodeContext};

use crate::data::{DataSets, ReplicaMetrics};
use crate::event::event_log::EventLog;
use crate::jobs::Jobs;
use crate::labels::LabelTable;
use crate::missing::{Missing, MissingTable};

/// Starts the services of a control node. Returns what the list of workers needs of them.
pub(crate) fn start_on_control(
    cx: &mut ControlContext,
    log: EventLog,
    mqtt_limits: ClientSettings,
) -> (Arc<MissingTable>, DataSets) {
    cx.add(log.clone());
    LabelTable::start(cx);
    drain_cancellation::DrainCancellations::start(cx);
    cx.record_table(machines::TABLE);
    let missing = Missing::start(cx);
    phalanx_broker::internal::start(cx, mqtt_limits);
    cx.add(ReplicaMetrics);
    let data = DataSets::start(cx);
    let vault = phalanx_vault::internal::Vault::start(cx);
    phalanx_batch::internal::start_on_control(cx, data.cluster(), vault.clone(), crate::jobs::TABLES);
    Jobs::start(cx, log, data.clone(), vault);
    phalanx_orchestrator::services::start_on_control(cx);
    (missing, data)
}

/// Starts the services of a worker.
pub(crate) fn start_on_worker(cx: &mut NodeContext, log: EventLog, topics: Remote, store_files: Option<u64>) {
    cx.add(log);
    cx.add(topics);
    cx.add(ReplicaMetrics);
    phalanx_batch::internal::start_on_worker(cx, store_files);
    phalanx_orchestrator::services::start_on_worker(cx);
}
