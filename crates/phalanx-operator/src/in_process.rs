//! In-process access for operators that the embedding application has authenticated, for example over HTTP.
//! Their requests are authorized and audited like all others.

use phalanx::Control;
use tokio::net::UnixStream;

use crate::audit::AuditLog;
use crate::caller::Caller;
use crate::channel::Channel;
use crate::client::Target;
use crate::handler::all_nodes;
use crate::server::Service;
use crate::{AskError, Client, ConnectError, Nodes, Operated, Request, Visitor};

/// An entry point to this process's node, for operators that the application has authenticated itself. Cheap
/// to clone. The node keeps running while any clone exists.
#[derive(Clone)]
pub struct Door(pub(crate) Service);

impl Door {
    /// Creates an entry point to `node` that refuses requests to leave the cluster. Use
    /// [`Server::door`](crate::Server::door) for one that allows them.
    #[must_use]
    pub fn new(node: impl Into<Operated>) -> Self {
        Self(Service::new(node.into(), AuditLog::default(), None))
    }

    pub(crate) fn from_service(service: Service) -> Self {
        Self(service)
    }

    /// Returns the node that this entry point serves.
    #[must_use]
    pub fn node(&self) -> &Operated {
        self.0.node()
    }

    /// Returns a client that acts as the given user. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the operating system cannot create another socket.
    pub async fn client(&self, user: Visitor) -> Result<Client, ConnectError> {
        Client::connect(self.target(&user)).await
    }

    pub(crate) fn target(&self, user: &Visitor) -> Target {
        Target::InProcess(Box::new(self.0.clone()), Caller::from_user(user))
    }
}

impl Service {
    /// Authorizes the caller, and returns all workers of the cluster without encoding them.
    pub(crate) async fn nodes(&self, caller: &Caller) -> Result<Nodes, AskError> {
        let request = Request::Nodes.encode()?;
        self.admit(caller, &request).await?;
        Ok(all_nodes(self.node()).await?)
    }

    /// Creates a socket pair, spawns a task that serves one end, and returns the operator's end.
    pub(crate) fn open(&self, caller: &Caller) -> Result<Channel, ConnectError> {
        let (near, far) = UnixStream::pair().map_err(ConnectError::Lost)?;
        let serving = self.clone().serve_as(caller.clone(), Channel::node_end(far));
        // The task ends when the connection closes.
        drop(tokio::spawn(serving));
        Ok(Channel::operator_end(near))
    }
}

impl From<Operated> for Door {
    fn from(node: Operated) -> Self {
        Self::new(node)
    }
}

impl From<&Control> for Door {
    fn from(control: &Control) -> Self {
        Self::new(control)
    }
}
