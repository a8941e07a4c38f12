//! Client requests that create tokens for the HTTP API.

use std::time::Duration;

use phalanx::{NodeId, OperatorToken, Rights};

use crate::message::{LaterReply, LaterRequest};
use crate::tokens::{TokensAsked, TokensTold};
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
        rights: Option<Rights>,
        life: Duration,
    ) -> Result<(String, OperatorToken), AskError> {
        self.ask_for_token(TokensAsked::Own { rights, life_ms: milliseconds(life) }).await
    }

    /// Like [`make_token`](Self::make_token), but creates the token for another operator.
    ///
    /// # Errors
    /// See [`make_token`](Self::make_token).
    pub async fn make_token_of(
        &mut self,
        name: NodeId,
        rights: Rights,
        life: Duration,
    ) -> Result<(String, OperatorToken), AskError> {
        self.ask_for_token(TokensAsked::Of { name, rights, life_ms: milliseconds(life) }).await
    }

    async fn ask_for_token(&mut self, asked: TokensAsked) -> Result<(String, OperatorToken), AskError> {
        match self.ask_later(&LaterRequest::Tokens(asked)).await? {
            LaterReply::Tokens(TokensTold::Made { text, token }) => Ok((text, token)),
            _ => Err(AskError::Unexpected),
        }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
