//! Authentication with the tokens that control nodes issue. A token's signature is cached until the node's
//! secrets change, but its validity is checked on every request.
//!
//! Verifications have no rate limit, which would let invalid tokens lock out valid ones. Each takes tens of
//! microseconds, and the lock confines them to one core.

use std::sync::{Mutex, PoisonError};

use axum::http::request::Parts;
use phalanx::{Certificates, OperatorToken};
use phalanx_base::sorted::SortedMap;
use phalanx_operator::Visitor;

use crate::auth::bearer;
use crate::server::Peer;

/// The maximum number of verified tokens in the cache.
const CACHED_MAX: usize = 1_024;

/// An authenticator for operators' bearer tokens.
pub(crate) struct Tokens {
    certificates: Certificates,
    state: Mutex<State>,
}

struct State {
    /// The verified tokens, keyed by hash so that no secret is kept in memory.
    verified: SortedMap<[u8; blake3::OUT_LEN], OperatorToken>,
    have_secrets_changed: Box<dyn FnMut() -> bool + Send>,
}

impl Tokens {
    pub(crate) fn new(certificates: Certificates) -> Self {
        let state = State { verified: SortedMap::new(), have_secrets_changed: certificates.watch_secrets() };
        Self { certificates, state: Mutex::new(state) }
    }

    fn read(&self, text: &str) -> Option<OperatorToken> {
        let hash = *blake3::hash(text.as_bytes()).as_bytes();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if (state.have_secrets_changed)() {
            state.verified.clear();
        }
        if let Some(token) = state.verified.get(&hash) {
            return Some(token.clone());
        }
        let token = self.certificates.read_token(text)?;
        if state.verified.len() >= CACHED_MAX {
            state.verified.clear();
        }
        state.verified.insert(hash, token.clone());
        Some(token)
    }

    /// Returns the user of the request's bearer token, if the token is valid.
    pub(crate) fn authenticate(&self, head: &Parts) -> Option<Visitor> {
        let token = self.read(bearer(head)?)?;
        self.certificates.check_token(&token).ok()?;
        let peer =
            head.extensions.get::<Peer>().map_or_else(|| "http".to_owned(), |peer| peer.address.to_string());
        Some(Visitor::of_token(token).from(peer))
    }
}
