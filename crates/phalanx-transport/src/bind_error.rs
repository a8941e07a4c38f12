//! The error returned when an endpoint cannot be bound.

use std::io;
use std::net::SocketAddr;

use phalanx_base::Role;

use crate::trust::ClusterNameError;

/// An error from binding an endpoint. No resources remain allocated.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The cluster name is invalid.
    #[error(transparent)]
    Cluster(#[from] ClusterNameError),
    /// The credential does not permit the requested role.
    #[error("the credential does not allow the role `{role}`: a control node needs the cluster secret")]
    RoleNotAllowed {
        /// The requested role.
        role: Role,
    },
    /// The call was made outside a tokio runtime.
    #[error("no tokio runtime is running; call this inside a runtime with time and I/O enabled")]
    NoRuntime,
    /// The UDP socket could not be bound.
    #[error("cannot listen on {listen}: {source}")]
    Socket {
        /// The requested listen address.
        listen: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The port is free for UDP but cannot be bound for TCP.
    #[error("cannot listen on {listen} for TCP: {source}; free the port, choose another, or disable TCP")]
    Tcp {
        /// The requested listen address.
        listen: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// TLS could not be set up.
    #[error("cannot set up TLS: {0}")]
    Tls(String),
}
