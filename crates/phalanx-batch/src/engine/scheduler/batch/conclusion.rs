//! Delays the end of a batch until all workers have checked their pooled processes.
//!
//! No later item notices what a process does after its last one. The runner keeps the delayed result, and repeats the
//! outcome of its check, so a new scheduler needs no state for this. A queue or a step may be closed after its last
//! result, so its totals have a [`FinalCheck`] instead.

use phalanx_jobs::items::{ItemEnd, ItemWarning};

use super::{Batch, Post};
use crate::engine::protocol::{PoolCheck, fail_on_warning};
use crate::options::{FinalCheck, Strict};

impl Post {
    fn owes_check(&self) -> bool {
        let is_present = self.is_usable() || (self.is_unmatched && !self.is_silent);
        is_present && self.active.is_empty() && matches!(self.pool_check, Some(PoolCheck::Pending))
    }

    fn pool_warning(&self) -> Option<&ItemWarning> {
        match &self.pool_check {
            Some(PoolCheck::Failed(warning)) => Some(warning),
            _ => None,
        }
    }
}

impl Batch {
    pub(super) fn is_ending(&self) -> bool {
        self.is_pooled && !self.header.is_open && self.pool.len() == 0
    }

    fn awaits_checks(&self) -> bool {
        self.is_ending() && self.posts.values().any(Post::owes_check)
    }

    fn has_pending_check(&self) -> bool {
        self.journal.progress.totals.final_check() == Some(FinalCheck::Pending)
    }

    fn record_final_check(&mut self) {
        let totals = &mut self.journal.progress.totals;
        let warning = self.posts.values().find_map(Post::pool_warning);
        if let Some(warning) = warning {
            totals.count_warning(self.header.items.saturating_sub(1), warning.clone());
        }
        let has_failed = warning.is_some() && self.header.spec.has::<Strict>();
        totals.set_final_check(if has_failed { FinalCheck::Failed } else { FinalCheck::Passed });
        self.journal.needs_checkpoint = true;
    }

    /// Returns whether a result may be accepted now. The batch's last one gets the warning of a check. `post` belongs
    /// to the reporting worker, and is not among the others.
    pub(super) fn conclude(&mut self, post: &Post, index: u64, end: &mut ItemEnd) -> bool {
        self.reuse.iter_mut().for_each(|reuse| reuse.note_attempt(end));
        // The last result of a cached batch may be a hit.
        if self.is_pooled && (self.header.is_open || self.reuse.is_some() || self.has_pending_check()) {
            self.journal.progress.totals.set_final_check(FinalCheck::Pending);
            return true;
        }
        let done = &self.journal.live.done;
        if !self.is_ending() || done.len() + 1 < self.header.items || done.contains(index) {
            return true;
        }
        if post.owes_check() || self.awaits_checks() {
            return false;
        }
        if let Some(warning) = self.posts.values().chain([post]).find_map(Post::pool_warning) {
            end.set_warning(warning);
            if self.header.spec.has::<Strict>() {
                *end = fail_on_warning(std::mem::take(end));
            }
        }
        true
    }

    /// Notifies the workers when the checks are due, and ends the batch once they are done.
    pub(super) fn advance_conclusion(&mut self) {
        if self.was_ending != self.is_ending() {
            self.was_ending = !self.was_ending;
            self.posts.keys().cloned().collect::<Vec<_>>().iter().for_each(|worker| self.touch(worker));
        }
        let is_done = self.is_ending() && self.journal.live.done.len() >= self.header.items;
        if is_done && self.has_pending_check() && self.awaited.is_empty() && !self.awaits_checks() {
            self.record_final_check();
            self.approve_pool();
        }
        if !self.delayed.is_empty() && !self.awaits_checks() {
            std::mem::take(&mut self.delayed).iter().for_each(|worker| self.touch(worker));
        }
    }
}
