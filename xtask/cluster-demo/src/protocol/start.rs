//! The settings that the parent passes to a node process.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The environment variable that holds the cluster's secret. The secret is not an argument, because other
/// users can read a process's command line.
pub(crate) const SECRET_VARIABLE: &str = "PHALANX_DEMO_SECRET";

/// The TCP transports on which nodes accept links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Tcp {
    /// Both TLS and WebSocket. The dialling node chooses.
    #[default]
    Both,
    /// TLS only.
    Tls,
    /// WebSocket over TLS only.
    WebSocket,
}

/// The settings of a node process, which it gets as one JSON argument.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeOptions {
    pub(crate) is_control: bool,
    pub(crate) name: String,
    pub(crate) listen: String,
    pub(crate) peers: String,
    pub(crate) expected: usize,
    pub(crate) store: PathBuf,
    pub(crate) tcp: Tcp,
    pub(crate) drivers: Drivers,
}

/// The node settings of the optional scenarios.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drivers {
    /// Whether control nodes accept operators, as which the batches and the dashboard connect.
    pub(crate) has_operators: bool,
    /// Whether the job scenario is enabled.
    pub(crate) has_job: bool,
    /// Whether control nodes publish and subscribe.
    pub(crate) has_topics: bool,
    /// Whether workers store replicas for the data scenario.
    pub(crate) has_data: bool,
    /// The public key that modules must be signed with, if the WebAssembly scenario is enabled.
    pub(crate) module_key: Option<String>,
    pub(crate) docker: Option<DockerAccess>,
}

/// The Docker daemon's socket, and the label that identifies this demo's containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DockerAccess {
    pub(crate) socket: PathBuf,
    pub(crate) label: String,
}
