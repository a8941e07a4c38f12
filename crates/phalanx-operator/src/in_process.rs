//! In-process access for operators that the embedding application has authenticated, for example over HTTP.
//! Their requests are authorized and audited like all others.

use std::sync::Arc;

use phalanx::{Control, OperatorCounts};
use tokio_util::sync::CancellationToken;

#[cfg(feature = "json")]
use crate::api::{Context, State};
use crate::audit::AuditLog;
use crate::caller::Caller;
use crate::client::Target;
use crate::connection::Operations;
use crate::service::Service;
use crate::{Client, ConnectError, Operated, Visitor};

/// An entry point to this process's node, for operators that the application has authenticated itself. Cheap
/// to clone. The node keeps running while any clone exists.
#[derive(Clone)]
pub struct Door {
    node: Operated,
    pub(crate) audit: AuditLog,
    leave: Option<CancellationToken>,
    #[cfg(feature = "json")]
    state: Arc<State>,
}

phalanx_base::opaque_debug!(Door);

impl Door {
    /// Creates an entry point to `node` that refuses requests to leave the cluster. Use
    /// [`Server::door`](crate::Server::door) for one that allows them.
    #[must_use]
    pub fn new(node: impl Into<Operated>) -> Self {
        Self::with(node.into(), AuditLog::default(), None)
    }

    pub(crate) fn with(node: Operated, audit: AuditLog, leave: Option<CancellationToken>) -> Self {
        audit.report_to(node.operator_counts());
        Self {
            node,
            audit,
            leave,
            #[cfg(feature = "json")]
            state: Arc::default(),
        }
    }

    /// Returns the node that this entry point serves.
    #[must_use]
    pub fn node(&self) -> &Operated {
        &self.node
    }

    /// Returns the node's counters, and with them its budgets.
    #[doc(hidden)]
    #[must_use]
    pub fn operator_counts(&self) -> Arc<OperatorCounts> {
        self.node.operator_counts()
    }

    /// Returns a client that acts as the given user. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the operating system cannot create another socket.
    pub async fn client(&self, user: Visitor) -> Result<Client, ConnectError> {
        Client::connect(self.target(&user)).await
    }

    /// Returns the context in which `user` invokes operations.
    #[cfg(feature = "json")]
    #[doc(hidden)]
    #[must_use]
    pub fn context(&self, user: &Visitor) -> Context {
        Context::of(self.target(user), self.state.clone())
    }

    fn target(&self, user: &Visitor) -> Target {
        Target::InProcess(Arc::new(self.service(Caller::from_user(user))))
    }

    pub(crate) fn service(&self, mut caller: Caller) -> Service {
        if let Operated::Control(control) = &self.node {
            caller.user = Some(control.certificates().user_of(caller.login_name()));
            caller.login_lifetime = control.certificates().remaining_lifetime(caller.login_name());
            if caller.token().is_some() {
                caller.login_permissions = control.certificates().permissions_since(caller.login_name(), 0);
            }
        }
        let Self { node, audit, leave, .. } = self.clone();
        Service { node, audit, leave, caller: Arc::new(caller) }
    }

    pub(crate) fn operations(&self) -> Option<Box<dyn Operations>> {
        #[cfg(feature = "json")]
        return Some(Box::new(self.state.clone()));
        #[cfg(not(feature = "json"))]
        None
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
