//! The version 2 protocol messages for HTTP API tokens.

use phalanx::{NodeId, OperatorToken, Permissions};
use serde::{Deserialize, Serialize};

/// A request to create a token. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenRequest {
    /// Create a token for the caller.
    Own {
        /// The token's permissions, or `None` for all of the caller's.
        permissions: Option<Permissions>,
        /// How long the token is valid, in milliseconds.
        lifetime_ms: u64,
    },
    /// Create a token for the named operator.
    ForOperator {
        /// The name of the operator.
        name: NodeId,
        /// The token's permissions.
        permissions: Permissions,
        /// How long the token is valid, in milliseconds.
        lifetime_ms: u64,
    },
}

/// The reply to a [`TokenRequest`]. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenReply {
    /// The token was created.
    Created {
        /// The secret bearer token that the operator presents.
        text: String,
        /// The claims that the token contains.
        token: OperatorToken,
    },
}

#[cfg(test)]
mod tests {
    use phalanx::OperatorRole;

    use super::*;
    use crate::message::RequestV2;

    #[test]
    fn request_encodings_are_stable() {
        let (name, permissions) = (NodeId::new("n").unwrap(), Permissions::new(OperatorRole::Run));
        let request = [
            (TokenRequest::Own { permissions: None, lifetime_ms: 300 }, vec![0, 0, 0xac, 2]),
            (
                TokenRequest::ForOperator { name, permissions, lifetime_ms: 300 },
                vec![1, 1, b'n', 1, 0, 0xac, 2],
            ),
        ];
        for (request, bytes) in request {
            let bytes = [&[2, 8][..], &bytes].concat();
            assert_eq!(RequestV2::decode(&bytes), Ok(RequestV2::Tokens(request.clone())));
            assert_eq!(RequestV2::Tokens(request).encode().unwrap()[..], bytes);
        }
    }
}
