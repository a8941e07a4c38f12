//! A guard that keeps a node's multicast announcement active.

use std::sync::Arc;

use tokio::sync::watch;

use super::driver::{Announcements, SignedAnnouncement};
use super::error::MulticastError;

/// The maximum number of concurrent announcements per strategy. Normally there is one, or two while addresses
/// change; many more indicate a leak.
pub(super) const ANNOUNCED_MAX: usize = 16;

/// A guard that withdraws a multicast announcement when dropped.
pub(super) struct AnnouncementGuard<'a> {
    announced: &'a watch::Sender<Arc<Announcements>>,
    revision: u64,
}

impl<'a> AnnouncementGuard<'a> {
    pub(super) fn begin(
        announced: &'a watch::Sender<Arc<Announcements>>,
        announcement: SignedAnnouncement,
    ) -> Result<Self, MulticastError> {
        let revision = announcement.revision;
        let is_added = announced.send_if_modified(|announced| {
            let fits = announced.len() < ANNOUNCED_MAX;
            if fits {
                Arc::make_mut(announced).insert(revision, Arc::new(announcement));
            }
            fits
        });
        if is_added { Ok(Self { announced, revision }) } else { Err(MulticastError::TooMany) }
    }
}

impl Drop for AnnouncementGuard<'_> {
    fn drop(&mut self) {
        self.announced.send_modify(|announced| {
            Arc::make_mut(announced).remove(&self.revision);
        });
    }
}
