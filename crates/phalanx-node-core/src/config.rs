//! The configuration of a node, composed of the configurations of the underlying crates.

use std::time::Duration;

/// The default time that a control node waits for the others on a cluster's first start.
pub(crate) const FORM_DEADLINE: Duration = Duration::from_secs(60);

/// The timeouts and limits of a node. The defaults suit a LAN. See the type of each field for details.
///
/// All nodes of a cluster should use the same timeouts. A node with shorter ones declares its peers dead too
/// early. Pass the configuration to the `config` method of `ControlBuilder` or `WorkerBuilder`.
///
/// # Examples
///
/// ```
/// # use phalanx_node_core::Config;
/// // Start from a preset, then change individual settings.
/// let mut config = Config::wan();
/// config.jobs.tasks_max = 64;
/// ```
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// Link timeouts, and limits on unauthenticated peers.
    pub endpoint: phalanx_transport::EndpointConfig,
    /// Failure detection and gossip between control nodes.
    pub membership: phalanx_membership::Config,
    /// Worker sessions, and the limits of a worker.
    pub jobs: phalanx_jobs::Config,
    /// The timing of a worker's search for its owner.
    pub finder: phalanx_jobs::FinderConfig,
}

impl Config {
    /// Returns the default configuration, for control nodes on one LAN and workers anywhere.
    #[must_use]
    pub fn lan() -> Self {
        Self::default()
    }

    /// Returns a configuration for control nodes that are far apart: the WAN membership preset, a keep-alive
    /// every 3 s, a handshake timeout of 10 s, and a dial timeout of 20 s.
    #[must_use]
    pub fn wan() -> Self {
        let mut config = Self { membership: phalanx_membership::Config::wan(), ..Self::default() };
        config.endpoint.keep_alive_interval = Duration::from_secs(3);
        config.endpoint.handshake_timeout = Duration::from_secs(10);
        config.endpoint.dial_timeout = Duration::from_secs(20);
        config
    }

    /// Returns a configuration for nodes on one machine, as in development: the local membership preset, and
    /// rebalancing of workers after 2 s.
    #[must_use]
    pub fn local() -> Self {
        let mut config = Self { membership: phalanx_membership::Config::local(), ..Self::default() };
        config.jobs.settle = Duration::from_secs(2);
        config
    }
}
