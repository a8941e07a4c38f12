//! The errors of connecting to a node and of sending it requests.

use std::io;
use std::path::{Path, PathBuf};

use phalanx::OperatorError;

use crate::Failure;
use crate::wire::WireError;

/// An error from connecting to a node. Nothing has changed on the node.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No node listens on the socket.
    #[error("no node is listening on {}: start one, or give its socket or address", path.display())]
    NoNode {
        /// The path of the socket.
        path: PathBuf,
    },
    /// The user has no permission to open the socket.
    #[error("cannot open {}: permission denied: run this as the user who runs the node", path.display())]
    Denied {
        /// The path of the socket.
        path: PathBuf,
    },
    /// Connecting to the socket failed with another I/O error.
    #[error("cannot connect to {}: {error}", path.display())]
    System {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
    /// No node at the given addresses is reachable and admits this operator.
    #[error(transparent)]
    Network(#[from] OperatorError),
    /// The link to the node was lost before a stream could be opened on it.
    #[error("the link was lost: {0}")]
    Lost(#[source] io::Error),
}

/// An error from a request to a node.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The node reported a failure. Its message states whether anything has changed.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The connection broke. The node may or may not have carried out the request.
    #[error("the connection to the node broke: {0}; the outcome is unknown")]
    Broken(#[source] io::Error),
    /// The node closed the connection. It may or may not have carried out the request.
    #[error("the node closed the connection; the outcome is unknown")]
    Closed,
    /// The node did not reply in time. It may or may not have carried out the request.
    #[error("the node did not reply in time; the outcome is unknown")]
    TimedOut,
    /// A message could not be encoded or decoded. If it was the request, nothing has changed.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The type of the reply does not match the request.
    #[error("the node sent an unexpected reply: upgrade the client or the node, whichever is older")]
    Unexpected,
}

/// Converts an I/O error from connecting to the socket at `path` into a [`ConnectError`].
pub(super) fn connect_error(path: &Path, error: io::Error) -> ConnectError {
    let path = path.to_owned();
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => ConnectError::NoNode { path },
        io::ErrorKind::PermissionDenied => ConnectError::Denied { path },
        _ => ConnectError::System { path, error },
    }
}
