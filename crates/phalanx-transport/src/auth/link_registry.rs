//! Tracks an endpoint's links, so that those authenticated with a retired secret can be found and closed.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::close::CloseReason;
use crate::link::{Link, WeakLink};
use crate::trust::Credential;

/// The list is not scanned for dropped links until it has at least this many entries.
const SWEEP_MIN: usize = 64;

/// Weak references to all authenticated links of an endpoint.
#[derive(Default)]
pub(crate) struct LinkRegistry(Mutex<Links>);

#[derive(Default)]
struct Links {
    all: Vec<WeakLink>,
    /// The length of `all` at which the entries of dropped links are next removed from it.
    sweep_at: usize,
}

impl LinkRegistry {
    fn links(&self) -> MutexGuard<'_, Links> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a new link. Closes the link immediately if the secret that authenticated it was retired
    /// during the handshake.
    pub(crate) fn add(&self, credential: &Credential, link: &Link) {
        {
            let mut links = self.links();
            if links.all.len() >= links.sweep_at {
                links.all.retain(WeakLink::is_alive);
                links.sweep_at = SWEEP_MIN.max(links.all.len() * 2);
            }
            links.all.push(link.downgrade());
        }
        // Check after registering, so that a concurrent rotation is either seen here or finds the link.
        if uses_retired_secret(credential, link) {
            link.close(CloseReason::NotProven);
        }
    }

    /// Returns the open links that were authenticated with a retired secret, oldest first.
    pub(crate) fn with_retired_secret(&self, credential: &Credential) -> Vec<Link> {
        let links: Vec<_> = self.links().all.iter().filter_map(WeakLink::upgrade).collect();
        links.into_iter().filter(|link| !link.is_closed() && uses_retired_secret(credential, link)).collect()
    }
}

fn uses_retired_secret(credential: &Credential, link: &Link) -> bool {
    link.proved_by().is_some_and(|secret| !credential.has_secret(secret))
}
