//! Client requests that create tokens for the HTTP API.

use std::time::Duration;

use phalanx::{NodeId, OperatorToken, Permissions};

use super::milliseconds;
use crate::message::{ReplyV2, RequestV2};
use crate::tokens::{TokenReply, TokenRequest};
use crate::{AskError, Client};

impl Client {
    /// Creates an HTTP API token for the connected operator. Returns the token's text, which is a secret, and
    /// its claims. If `permissions` is `None`, the token has all of the operator's permissions.
    ///
    /// # Errors
    /// Returns an [`AskError`] if the request fails. The failure's kind is
    /// [`NotUnderstood`](crate::FailureKind::NotUnderstood) if the node is too old to support tokens.
    pub async fn make_token(
        &mut self,
        permissions: Option<Permissions>,
        life: Duration,
    ) -> Result<(String, OperatorToken), AskError> {
        self.request_token(TokenRequest::Own { permissions, lifetime_ms: milliseconds(life) }).await
    }

    /// Like [`make_token`](Self::make_token), but creates the token for another operator.
    ///
    /// # Errors
    /// See [`make_token`](Self::make_token).
    pub async fn make_token_of(
        &mut self,
        name: NodeId,
        permissions: Permissions,
        life: Duration,
    ) -> Result<(String, OperatorToken), AskError> {
        self.request_token(TokenRequest::ForOperator { name, permissions, lifetime_ms: milliseconds(life) })
            .await
    }

    pub(crate) async fn request_token(
        &mut self,
        request: TokenRequest,
    ) -> Result<(String, OperatorToken), AskError> {
        let reply = self.request_v2(&RequestV2::Tokens(request)).await?;
        unpack!(reply, ReplyV2::Tokens(TokenReply::Created { text, token }) => (text, token))
    }
}
