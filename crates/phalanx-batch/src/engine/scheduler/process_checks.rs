//! Delays the end of a batch until all workers have checked their pooled processes.
//!
//! No later item notices what a process does after its last one. The runner keeps the delayed result, and repeats the
//! outcome of its check, so a new scheduler needs no state for this. A queue or a step may be closed after its last
//! result, so its totals have a [`FinalCheck`] instead.

use std::collections::BTreeSet;
use std::mem::take;

use phalanx_base::NodeId;
use phalanx_jobs::items::{ItemEnd, ItemWarning, WarningKind};

use super::journal::Journal;
use super::pool::Pool;
use super::workers::{Eligibility, Worker, WorkerState, Workers};
use crate::engine::protocol::{PoolCheck, fail_on_warning};
use crate::model::entry::Header;
use crate::model::options::{FinalCheck, Strict, UncheckedWorkers};
use crate::model::{Spec, Totals};

fn owes_check(worker: &Worker) -> bool {
    let is_present =
        worker.is_usable() || (worker.eligibility == Eligibility::Unknown && !worker.is_unreachable);
    is_present
        && worker.reported.active.is_empty()
        && matches!(worker.reported.pool_check, Some(PoolCheck::Pending))
}

fn check_warning(worker: &Worker) -> Option<&ItemWarning> {
    match &worker.reported.pool_check {
        Some(PoolCheck::Failed(warning)) => Some(warning),
        _ => None,
    }
}

/// The parts of a batch that the checks read and change.
pub(super) struct CheckedBatch<'a> {
    pub(super) header: &'a Header,
    pub(super) pool: &'a Pool,
    pub(super) workers: &'a mut Workers,
    pub(super) journal: &'a mut Journal,
}

impl CheckedBatch<'_> {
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

    fn record_final_check(&mut self) {
        let warning = self.workers.all().find_map(check_warning).cloned();
        if let Some(warning) = warning {
            self.warn(warning);
        }
        self.journal.progress.totals.set_final_check(FinalCheck::Passed);
        self.journal.needs_checkpoint = true;
    }
}

#[derive(Default)]
pub(super) struct ProcessChecks {
    is_pooled: bool,
    /// Whether the batch uses the result cache, so that its last result may come from no worker.
    is_cached: bool,
    /// The value of [`are_due`](Self::are_due) that all workers were last sent.
    were_due: bool,
    /// The workers whose provisional results await a check. Only their number is recorded.
    unchecked: BTreeSet<NodeId>,
    /// The number of such workers that the previous scheduler had, and that have not reported yet.
    inherited: usize,
    recorded: usize,
    /// The workers that must repeat the batch's last result after the checks.
    delayed: BTreeSet<NodeId>,
}

impl ProcessChecks {
    pub(super) fn new(spec: &Spec, totals: &Totals, is_cached: bool) -> Self {
        let UncheckedWorkers(count) = totals.fields.get().ok().flatten().unwrap_or_default();
        let is_pooled = spec.command().is_some_and(|command| command.pool.is_some());
        Self { is_pooled, is_cached, inherited: count, recorded: count, ..Self::default() }
    }

    /// Returns whether the workers must check their processes, because no further item will reach them.
    pub(super) fn are_due(&self, header: &Header, pool: &Pool) -> bool {
        self.is_pooled && !header.is_open && pool.len() == 0
    }

    fn are_outstanding(&self, batch: &CheckedBatch<'_>) -> bool {
        self.are_due(batch.header, batch.pool) && (self.inherited > 0 || batch.workers.all().any(owes_check))
    }

    /// Processes the check in a worker's report.
    pub(super) fn note_report(&mut self, batch: &mut CheckedBatch<'_>, name: &NodeId, worker: &Worker) {
        if worker.reported.pool_check.is_none() {
            self.unchecked.remove(name);
        } else if self.inherited > 0 && worker.is_awaited() {
            self.inherited -= 1;
            self.unchecked.insert(name.clone());
        }

        if let Some(warning) = check_warning(worker)
            && batch.has_pending_check()
        {
            self.unchecked.remove(name);
            batch.warn(warning.clone());
        }
    }

    pub(super) fn note_loss(&mut self, batch: &mut CheckedBatch<'_>, name: &NodeId, worker: &Worker) {
        let was_unchecked = self.unchecked.remove(name);
        if let Some(warning) = check_warning(worker) {
            batch.warn(warning.clone());
        } else if was_unchecked {
            batch.warn_unchecked();
        }
    }

    /// Returns whether a result of a checked-out worker may be accepted now. The batch's last result waits for the checks,
    /// and gets their warning.
    pub(super) fn admit(
        &mut self,
        batch: &mut CheckedBatch<'_>,
        name: &NodeId,
        worker: &Worker,
        index: u64,
        end: &mut ItemEnd,
    ) -> bool {
        if end.is_provisional() && worker.reported.pool_check.is_some() {
            self.unchecked.insert(name.clone());
        }
        if self.is_pooled && (batch.header.is_open || self.is_cached || batch.has_pending_check()) {
            batch.journal.progress.totals.set_final_check(FinalCheck::Pending);
            return true;
        }

        let done = &batch.journal.live.done;
        if !self.are_due(batch.header, batch.pool)
            || done.len() + 1 < batch.header.items
            || done.contains(index)
        {
            return true;
        }
        if owes_check(worker) || self.are_outstanding(batch) {
            self.delayed.insert(name.clone());
            return false;
        }

        if let Some(warning) = batch.workers.all().chain([worker]).find_map(check_warning) {
            end.set_warning(warning);
            if batch.header.spec.has::<Strict>() {
                *end = fail_on_warning(take(end));
            }
        }
        true
    }

    /// Notifies the workers when the checks are due, and ends the batch once they are done. Returns whether this call has
    /// recorded the [`FinalCheck`].
    pub(super) fn advance(&mut self, batch: &mut CheckedBatch<'_>) -> bool {
        let are_due = self.are_due(batch.header, batch.pool);
        if self.were_due != are_due {
            self.were_due = are_due;
            batch.workers.touch_all();
        }

        // An inherited worker that has not reported by now is lost, and cannot run its check.
        let have_all_reported = !batch.workers.any_in(WorkerState::Awaited);
        if have_all_reported && take(&mut self.inherited) > 0 {
            batch.warn_unchecked();
        }
        self.record_count(batch.journal);

        let is_over =
            are_due && batch.journal.live.done.len() >= batch.header.items && !self.are_outstanding(batch);
        if is_over {
            let has_no_warning = |name| batch.workers.get(&name).and_then(check_warning).is_none();
            if take(&mut self.unchecked).into_iter().any(has_no_warning) {
                batch.warn_unchecked();
            }
            self.record_count(batch.journal);
        }

        let is_final = is_over && have_all_reported && batch.has_pending_check();
        if is_final {
            batch.record_final_check();
        }
        if !self.delayed.is_empty() && !self.are_outstanding(batch) {
            take(&mut self.delayed).iter().for_each(|name| batch.workers.touch(name));
        }
        is_final
    }

    fn record_count(&mut self, journal: &mut Journal) {
        let count = self.inherited + self.unchecked.len();
        if count != self.recorded {
            journal.needs_checkpoint |= count < self.recorded;
            self.recorded = count;
            // The other fields are bounded, and leave space for this number.
            let _ = journal.progress.totals.fields.set(&UncheckedWorkers(count));
        }
    }
}
