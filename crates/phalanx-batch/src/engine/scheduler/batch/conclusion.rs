//! Delays the last result of a batch until all workers have checked their pooled processes.
//!
//! No later item notices what a process does after its last one. The runner keeps the delayed result, and repeats the
//! outcome of its check, so a new scheduler needs no state for this.

use phalanx_jobs::items::ItemEnd;

use super::{Batch, Post};
use crate::engine::protocol::{PoolCheck, fail_on_warning};
use crate::options::Strict;

impl Post {
    fn owes_check(&self) -> bool {
        self.is_usable() && self.active.is_empty() && matches!(self.pool_check, Some(PoolCheck::Pending))
    }
}

impl Batch {
    pub(super) fn is_ending(&self) -> bool {
        self.is_pooled && !self.header.is_open && self.pool.len() == 0
    }

    fn awaits_checks(&self) -> bool {
        self.is_ending() && self.posts.values().any(Post::owes_check)
    }

    /// Returns whether a result may be accepted now. The batch's last one gets the warning of a check. `post` belongs
    /// to the reporting worker, and is not among the others.
    pub(super) fn conclude(&self, post: &Post, index: u64, end: &mut ItemEnd) -> bool {
        let done = &self.journal.live.done;
        if !self.is_ending() || done.len() + 1 < self.header.items || done.contains(index) {
            return true;
        }
        if post.owes_check() || self.awaits_checks() {
            return false;
        }
        let mut checks = self.posts.values().chain([post]).flat_map(|post| &post.pool_check);
        if let Some(PoolCheck::Failed(warning)) = checks.find(|check| matches!(check, PoolCheck::Failed(_))) {
            end.set_warning(warning);
            if self.header.spec.has::<Strict>() {
                *end = fail_on_warning(std::mem::take(end));
            }
        }
        true
    }

    /// Notifies the workers when the checks are due, and requests the delayed result once they are done.
    pub(super) fn advance_conclusion(&mut self) {
        if self.was_ending != self.is_ending() {
            self.was_ending = !self.was_ending;
            self.posts.keys().cloned().collect::<Vec<_>>().iter().for_each(|worker| self.touch(worker));
        }
        if !self.delayed.is_empty() && !self.awaits_checks() {
            std::mem::take(&mut self.delayed).iter().for_each(|worker| self.touch(worker));
        }
    }
}
