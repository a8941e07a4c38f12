//! The typed functions behind operations and released requests. Each is a method of [`Service`] that authorizes
//! the caller, and then calls the `phalanx` library.

mod certificates;
mod events;
mod jobs;
mod mqtt;
mod nodes;
mod status;
mod subscription;
mod tokens;
mod topics;

use std::io;

use bytes::Bytes;
use phalanx::PublishError;
use tokio_util::sync::CancellationToken;

use crate::audit::{AuditPage, AuditQuery};
use crate::error::{ApiError, Code};
use crate::permissions::ADMIN;
use crate::quorum::RecordAccess;
use crate::service::Service;
use crate::{NodeNotice, Status};

impl Service {
    pub(crate) async fn status(&self) -> Result<Status, ApiError> {
        Ok(self.read("status").await?.node.status().await)
    }

    pub(crate) async fn notices(&self) -> Result<Vec<NodeNotice>, ApiError> {
        Ok(self.read("notices").await?.node.notices())
    }

    /// Returns the token that makes the node leave, so that the caller can confirm the request first.
    pub(crate) async fn leave(&self) -> Result<CancellationToken, ApiError> {
        let text = "cannot make this node leave: its application does not let operators stop it; stop the \
                    application instead";
        let work = async { self.leave.clone().ok_or_else(|| ApiError::failed(text)) };
        self.change("leave", "", &ADMIN, RecordAccess::None, work).await
    }

    pub(crate) async fn publish(&self, name: &str, payload: Bytes) -> Result<(), ApiError> {
        let refused = |error| match error {
            PublishError::TooLarge { .. } => ApiError::new(Code::TooLarge, error),
            PublishError::Name { .. } => ApiError::new(Code::Invalid, error),
        };
        let work = async { self.control()?.publish(name, payload).map_err(refused) };
        self.change("publish", name, &ADMIN, RecordAccess::None, work).await
    }

    pub(crate) async fn audit_page(&self, query: AuditQuery) -> Result<AuditPage, ApiError> {
        self.admit("audit", None, &ADMIN, RecordAccess::None).await?;
        let (audit, name) = (self.audit.clone(), self.node.boot().node.clone());
        let read = tokio::task::spawn_blocking(move || audit.read(name, &query)).await;
        read.map_err(io::Error::other).flatten().map_err(|error| {
            ApiError::failed(format!("cannot read the audit log of {}: {error}", self.node.boot().node))
        })
    }
}
