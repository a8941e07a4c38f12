//! The I/O drivers, which run handlers over a [`Carrier`]. `WorkerService` and `ControlService` need the `tokio`
//! feature.

pub use phalanx_base::{Spawn, Work};

pub use crate::carrier::{Carrier, CarrierLost, FrameSink, FrameSource, Stream};
pub use crate::config::Config;
#[cfg(feature = "tokio")]
pub use crate::driver::{
    Accepted, ControlConfig, ControlService, Dial, Gateway, GatewayGuard, GatewayUse, GossipStream,
    MetadataStream, NewsStream, TaskUse, WorkerChange, WorkerService, WorkerSettings, WorkerView, accept,
};
