//! The version 2 protocol messages for HTTP API tokens.

use phalanx::{NodeId, OperatorToken, Rights};
use serde::{Deserialize, Serialize};

/// A request to create a token. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokensAsked {
    /// Create a token for the caller.
    Own {
        /// The token's permissions, or `None` for all of the caller's.
        rights: Option<Rights>,
        /// How long the token is valid, in milliseconds.
        life_ms: u64,
    },
    /// Create a token for the named operator.
    Of {
        /// The name of the operator.
        name: NodeId,
        /// The token's permissions.
        rights: Rights,
        /// How long the token is valid, in milliseconds.
        life_ms: u64,
    },
}

/// The reply to a [`TokenRequest`]. The variant order is the wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokensTold {
    /// The token was created.
    Made {
        /// The secret bearer token that the operator presents.
        text: String,
        /// The claims that the token contains.
        token: OperatorToken,
    },
}

#[cfg(test)]
mod tests {
    use phalanx::Right;

    use super::*;
    use crate::message::LaterRequest;

    #[test]
    fn the_bytes_of_questions_are_pinned() {
        let (name, rights) = (NodeId::new("n").unwrap(), Rights::new(Right::Run));
        let asked = [
            (TokensAsked::Own { rights: None, life_ms: 300 }, vec![0, 0, 0xac, 2]),
            (TokensAsked::Of { name, rights, life_ms: 300 }, vec![1, 1, b'n', 1, 0, 0xac, 2]),
        ];
        for (asked, bytes) in asked {
            let bytes = [&[2, 8][..], &bytes].concat();
            assert_eq!(LaterRequest::decode(&bytes), Ok(LaterRequest::Tokens(asked.clone())));
            assert_eq!(LaterRequest::Tokens(asked).encode().unwrap()[..], bytes);
        }
    }
}
