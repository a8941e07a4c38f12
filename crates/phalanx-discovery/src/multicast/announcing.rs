//! A guard that keeps a node's multicast announcement active.

use std::sync::Arc;

use tokio::sync::watch;

use super::driver::{Announced, AnnouncedMap};
use super::error::MulticastError;

/// The maximum number of concurrent announcements per strategy. Normally there is one, or two while addresses
/// change; many more indicate a leak.
pub(super) const ANNOUNCED_MAX: usize = 16;

/// A guard that withdraws a multicast announcement when dropped.
pub(super) struct Announcing<'a> {
    announced: &'a watch::Sender<Arc<AnnouncedMap>>,
    revision: u64,
}

impl<'a> Announcing<'a> {
    pub(super) fn begin(
        announced: &'a watch::Sender<Arc<AnnouncedMap>>,
        what: Announced,
    ) -> Result<Self, MulticastError> {
        let revision = what.revision;
        let begins = announced.send_if_modified(|announced| {
            let fits = announced.len() < ANNOUNCED_MAX;
            if fits {
                Arc::make_mut(announced).insert(revision, Arc::new(what));
            }
            fits
        });
        if begins { Ok(Self { announced, revision }) } else { Err(MulticastError::TooMany) }
    }
}

impl Drop for Announcing<'_> {
    fn drop(&mut self) {
        self.announced.send_modify(|announced| {
            Arc::make_mut(announced).remove(&self.revision);
        });
    }
}
