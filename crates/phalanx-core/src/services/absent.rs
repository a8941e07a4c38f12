//! Replaces `optional` in a build without the feature `services`.

use phalanx_node_core::internal::NodeContext;

#[derive(Default)]
pub(crate) struct ControlSettings {}

#[derive(Default)]
pub(crate) struct WorkerSettings {}

#[cfg(feature = "control")]
pub(super) fn start_on_control(
    _: &mut phalanx_node_core::internal::ControlContext,
    _: crate::event::event_log::EventLog,
    _: ControlSettings,
) -> Option<Box<dyn crate::locality::ObjectStore>> {
    None
}

pub(super) fn start_on_worker(_: &mut NodeContext, _: WorkerSettings) {}
