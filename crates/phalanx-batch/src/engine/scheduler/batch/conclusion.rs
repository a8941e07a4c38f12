//! Delays the end of a batch until all workers have checked their pooled processes.
//!
//! No later item notices what a process does after its last one. The runner keeps the delayed result, and repeats the
//! outcome of its check, so a new scheduler needs no state for this. A queue or a step may be closed after its last
//! result, so its totals have a [`FinalCheck`] instead.

use std::collections::BTreeSet;
use std::mem::{replace, take};

use phalanx_base::NodeId;
use phalanx_jobs::items::{ItemEnd, ItemWarning, WarningKind};

use super::{Batch, Post};
use crate::engine::protocol::{PoolCheck, fail_on_warning};
use crate::model::Totals;
use crate::options::{FinalCheck, Strict, UncheckedWorkers};

/// The workers whose provisional results await a check. Only their number is recorded.
pub(super) struct Unchecked {
    workers: BTreeSet<NodeId>,
    /// The number of such workers that the previous scheduler had, and that have not reported yet.
    inherited: usize,
    recorded: usize,
}

impl Unchecked {
    pub(super) fn new(totals: &Totals) -> Self {
        let UncheckedWorkers(count) = totals.fields.get().ok().flatten().unwrap_or_default();
        Self { workers: BTreeSet::new(), inherited: count, recorded: count }
    }
}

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
        self.is_ending() && (self.unchecked.inherited > 0 || self.posts.values().any(Post::owes_check))
    }

    fn has_pending_check(&self) -> bool {
        self.journal.progress.totals.final_check() == Some(FinalCheck::Pending)
    }

    /// Records a warning that no result carries, once for each kind.
    fn warn(&mut self, warning: ItemWarning) {
        let totals = &mut self.journal.progress.totals;
        if totals.warnings().iter().all(|group| group.first.kind != warning.kind) {
            totals.count_warning(self.header.items.saturating_sub(1), warning);
            self.journal.needs_checkpoint = true;
        }
        if self.header.spec.has::<Strict>() {
            totals.set_final_check(FinalCheck::Failed);
        }
    }

    fn warn_unchecked(&mut self) {
        self.warn(ItemWarning::new(WarningKind::UncheckedProcess, ""));
    }

    /// Processes the check in a worker's report.
    pub(super) fn note_pool_check(&mut self, worker: &NodeId, post: &Post) {
        if post.pool_check.is_none() {
            self.unchecked.workers.remove(worker);
        } else if self.unchecked.inherited > 0 && self.awaited.contains(worker) {
            self.unchecked.inherited -= 1;
            self.unchecked.workers.insert(worker.clone());
        }
        if let Some(warning) = post.pool_warning().filter(|_| self.has_pending_check()) {
            self.unchecked.workers.remove(worker);
            self.warn(warning.clone());
        }
    }

    pub(super) fn note_lost_pool(&mut self, worker: &NodeId, post: &Post) {
        self.reuse.iter_mut().for_each(|reuse| reuse.note_loss(post));
        match (self.unchecked.workers.remove(worker), post.pool_warning()) {
            (_, Some(warning)) => self.warn(warning.clone()),
            (true, None) => self.warn_unchecked(),
            (false, None) => {}
        }
    }

    /// Warns of the workers that can no longer run their checks, and stores the number of the others.
    fn record_unchecked(&mut self, is_over: bool) {
        let unchecked = &mut self.unchecked;
        let mut is_missed = self.awaited.is_empty() && take(&mut unchecked.inherited) > 0;
        if is_over {
            let has_no_warning = |worker| self.posts.get(&worker).and_then(Post::pool_warning).is_none();
            is_missed |= take(&mut unchecked.workers).into_iter().any(has_no_warning);
        }
        let count = unchecked.inherited + unchecked.workers.len();
        if count != unchecked.recorded {
            self.journal.needs_checkpoint |= count < replace(&mut unchecked.recorded, count);
            // The other fields are bounded, and leave space for this number.
            let _ = self.journal.progress.totals.fields.set(&UncheckedWorkers(count));
        }
        if is_missed {
            self.warn_unchecked();
        }
    }

    fn record_final_check(&mut self) {
        if let Some(warning) = self.posts.values().find_map(Post::pool_warning) {
            self.warn(warning.clone());
        }
        self.journal.progress.totals.set_final_check(FinalCheck::Passed);
        self.journal.needs_checkpoint = true;
    }

    /// Returns whether a result may be accepted now. The batch's last one gets the warning of a check. `post` belongs
    /// to the reporting worker, and is not among the others.
    pub(super) fn conclude(
        &mut self,
        (worker, post): (&NodeId, &Post),
        index: u64,
        end: &mut ItemEnd,
    ) -> bool {
        self.reuse.iter_mut().for_each(|reuse| reuse.note_attempt(end));
        if end.is_provisional() && post.pool_check.is_some() {
            self.unchecked.workers.insert(worker.clone());
        }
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
                *end = fail_on_warning(take(end));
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
        self.record_unchecked(false);
        let is_over = is_done && !self.awaits_checks();
        if is_over {
            self.record_unchecked(true);
        }
        if is_over && self.has_pending_check() && self.awaited.is_empty() {
            self.record_final_check();
            self.approve_pool();
        }
        if !self.delayed.is_empty() && !self.awaits_checks() {
            take(&mut self.delayed).iter().for_each(|worker| self.touch(worker));
        }
    }
}
