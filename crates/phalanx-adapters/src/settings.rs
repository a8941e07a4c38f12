//! The settings with which a member, a caller or a worker starts.

use std::fmt::Display;
use std::net::SocketAddr;

use phalanx_base::{Address, AddressError, NodeId, NodeIdError};
use phalanx_transport::{BindError, Credential};

/// The name, credential and addresses of a [`Member`](crate::Member), a [`Caller`](crate::Caller) or a
/// [`Worker`](crate::Worker). An invalid value fails the start.
#[derive(Clone)]
#[must_use]
pub struct Settings {
    pub(crate) cluster: String,
    pub(crate) credential: Credential,
    name: String,
    listen: String,
    seeds: Vec<String>,
}

phalanx_base::opaque_debug!(Settings);

/// The reason why a node has not started. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node's name is invalid.
    #[error(transparent)]
    Name(#[from] NodeIdError),
    /// The listen address is invalid.
    #[error("cannot listen on {0:?}: give an IP address and a port, such as 10.0.0.1:7000")]
    Listen(String),
    /// A member listens on all interfaces, so it has no address to advertise.
    #[error(
        "a member advertises its listen address, so {0} will not do: give the address at which the others reach it"
    )]
    Unspecified(SocketAddr),
    /// A seed address is invalid.
    #[error("invalid seed address: {0}")]
    Seed(#[from] AddressError),
    /// A worker has no address to dial.
    #[error("a worker needs the address of its caller: add it with `Settings::seed`")]
    NoSeed,
    /// A member's tags are too large.
    #[error("the tags take {0} bytes, and the limit is {limit}", limit = crate::member::TAGS_BYTES_MAX)]
    TagsTooLarge(usize),
    /// The socket cannot be bound, or the credential does not suit the node.
    #[error(transparent)]
    Bind(#[from] BindError),
}

impl Settings {
    /// Returns the settings of the node `name`, which must be unique in `cluster`. Nodes connect only if they have the same
    /// cluster name and [`Secret`](crate::Secret). A worker can use the secret's `worker_credential` instead.
    pub fn new(cluster: &str, credential: impl Into<Credential>, name: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            credential: credential.into(),
            name: name.to_owned(),
            listen: "0.0.0.0:0".to_owned(),
            seeds: Vec::new(),
        }
    }

    /// Sets the IP address and port to bind the socket to. The default, any free port on all interfaces, suits a worker.
    pub fn listen(mut self, address: impl Display) -> Self {
        self.listen = address.to_string();
        self
    }

    /// Adds an address to dial, such as `10.0.0.1:7000` or `node-1:7000`. The node keeps trying until it is reachable.
    pub fn seed(mut self, address: impl Display) -> Self {
        self.seeds.push(address.to_string());
        self
    }

    pub(crate) fn parse_name(&self) -> Result<NodeId, StartError> {
        Ok(NodeId::new(&self.name)?)
    }

    pub(crate) fn parse_listen(&self) -> Result<SocketAddr, StartError> {
        self.listen.parse().map_err(|_| StartError::Listen(self.listen.clone()))
    }

    pub(crate) fn parse_seeds(&self) -> Result<Vec<Address>, StartError> {
        self.seeds.iter().map(|seed| Ok(seed.parse()?)).collect()
    }
}
