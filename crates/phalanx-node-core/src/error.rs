//! The errors from starting a node and from connecting to a peer.

use std::net::SocketAddr;

use phalanx_base::{Address, AddressError, AddressListError, NodeIdError, Role};
use phalanx_jobs::RegisterError;
use phalanx_transport::{BindError, DialError};

use crate::runtime::store::StoreError;

/// An error from starting a node. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The listen address is not a valid socket address.
    #[error("cannot listen on {given:?}: give an IP address and a port, such as 0.0.0.0:7000")]
    Listen {
        /// The invalid address.
        given: String,
    },
    /// The node's name is invalid.
    #[error(transparent)]
    NodeId(#[from] NodeIdError),
    /// An advertised address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// An address list is too long, or contains an invalid address.
    #[error(transparent)]
    AddressList(#[from] AddressListError),
    /// A handler cannot be registered.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// The socket cannot be bound, or the cluster's name or the credential is invalid.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The membership configuration is invalid.
    #[error(transparent)]
    Membership(#[from] phalanx_membership::StartError),
    /// The credential does not permit the node's role.
    #[error("the credential does not allow the role `{role}`: a control node needs the cluster secret")]
    Role {
        /// The role with which the node tried to start.
        role: Role,
    },
    /// The store cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node's threads cannot be started.
    #[error("cannot start the node's threads: {0}")]
    Runtime(#[source] std::io::Error),
}

/// Formats a dial error, prefixed with the socket address unless the error already includes it.
fn describe_dial_error(socket: SocketAddr, error: &DialError) -> String {
    match error {
        DialError::Unreachable { .. } => error.to_string(),
        error => format!("{socket}: {error}"),
    }
}

/// An error from connecting to the node at an address. Nothing has changed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The host name does not resolve to an IP address.
    #[error("{address} cannot be resolved: check the name, or give an IP address")]
    Unresolved {
        /// The address that did not resolve.
        address: Address,
    },
    /// The peer did not respond, or refused the connection.
    #[error("{}", describe_dial_error(*socket, error))]
    Dial {
        /// The socket address that was dialled last.
        socket: SocketAddr,
        /// The error of that dial.
        #[source]
        error: DialError,
    },
}
