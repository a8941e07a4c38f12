//! Starts the services that the feature `services` adds.

use phalanx_broker::internal::Remote;
use phalanx_mqtt::ClientSettings;
use phalanx_node_core::internal::{ControlContext, NodeContext};

use crate::data::{DataSets, ReplicaMetrics};
use crate::event::event_log::EventLog;
use crate::jobs::Jobs;
use crate::locality::ObjectStore;

#[derive(Default)]
pub(crate) struct ControlSettings {
    pub(crate) mqtt_limits: ClientSettings,
}

#[derive(Default)]
pub(crate) struct WorkerSettings {
    pub(crate) topics: Remote,
    pub(crate) store_files: Option<u64>,
}

/// Returns the store of the objects that tasks can run next to.
pub(super) fn start_on_control(
    cx: &mut ControlContext,
    log: EventLog,
    settings: ControlSettings,
) -> Option<Box<dyn ObjectStore>> {
    phalanx_broker::internal::start(cx, settings.mqtt_limits);
    cx.add(ReplicaMetrics);
    let data = DataSets::start(cx);
    let vault = phalanx_vault::internal::Vault::start(cx);
    phalanx_batch::internal::start_on_control(cx, data.cluster(), vault.clone(), crate::jobs::TABLES);
    Jobs::start(cx, log, data.clone(), vault);
    phalanx_orchestrator::services::start_on_control(cx);
    Some(Box::new(data))
}

pub(super) fn start_on_worker(cx: &mut NodeContext, settings: WorkerSettings) {
    cx.add(settings.topics);
    cx.add(ReplicaMetrics);
    phalanx_batch::internal::start_on_worker(cx, settings.store_files);
    phalanx_orchestrator::services::start_on_worker(cx);
}
