//! The list of the services that run on control nodes and workers.
//!
//! Services start in the listed order, and each phase of a shutdown runs in the reverse order. Those in `optional` need the
//! feature `services`.

#[cfg(feature = "control")]
pub(crate) mod drain_cancellation;
#[cfg(feature = "control")]
pub(crate) mod drains;
#[cfg(feature = "control")]
pub(crate) mod machines;
#[cfg_attr(not(feature = "services"), path = "absent.rs")]
mod optional;
#[cfg(test)]
mod tests;

use std::sync::Arc;

#[cfg(feature = "control")]
use phalanx_node_core::internal::ControlContext;
use phalanx_node_core::internal::NodeContext;

pub(crate) use self::optional::{ControlSettings, WorkerSettings};
use crate::event::event_log::EventLog;
#[cfg(feature = "control")]
use crate::{labels::LabelTable, locality::ObjectStore, missing::Missing, missing::MissingTable};

/// The prefixes of the keys in the cluster state that hold batches, schedules, jobs and data sets.
pub(crate) const WORK: &[&str] = &["batch/", "schedule/", "core/jobs/", "core/data-sets/"];

/// Starts the services of a control node. Returns what the list of workers needs of them.
#[cfg(feature = "control")]
pub(crate) fn start_on_control(
    cx: &mut ControlContext,
    log: EventLog,
    settings: ControlSettings,
) -> (Arc<MissingTable>, Option<Box<dyn ObjectStore>>) {
    cx.add(log.clone());
    LabelTable::start(cx);
    drain_cancellation::DrainCancellations::start(cx);
    cx.record_table(machines::TABLE);
    let missing = Missing::start(cx);

    let objects = if cx.node.has_services { optional::start_on_control(cx, log, settings) } else { None };
    (missing, objects)
}

/// Starts the services of a worker.
pub(crate) fn start_on_worker(cx: &mut NodeContext, log: EventLog, settings: WorkerSettings) {
    cx.add(log);
    if cx.has_services {
        optional::start_on_worker(cx, settings);
    }
}
