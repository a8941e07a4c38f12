//! A batch as a control node's replica has it. The catalog loads the entries, and the file store and the engine read them.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_base::NodeId;
use phalanx_base::extensions::Extension;
use phalanx_jobs::items::{BatchId, Cause};
use serde::{Deserialize, Serialize};

use crate::model::in_place::{DirectoryReport, Unsaved};
use crate::model::options::FinalCheck;
use crate::model::reruns::Reruns;
use crate::model::retention::Expired;
use crate::model::{BatchState, Spec, Totals};

/// The explanation in a batch's status, and in errors.
pub(crate) const LOST_ITEMS: &str =
    "accepted items were lost in a merge of the cluster state; submit them in a new batch";

/// The part of a batch that operators write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) spec: Spec,
    pub(crate) owner: String,
    /// The key of the MACs on grants. It never leaves the control nodes.
    pub(crate) key: [u8; 32],
    pub(crate) created_ms: u64,
    pub(crate) phase: Phase,
    pub(crate) is_open: bool,
    pub(crate) items: u64,
    /// The number of times that an operator has retried failed items. Such a retry *reopens* those items.
    pub(crate) round: u32,
    pub(crate) retried: Option<Retried>,
    pub(crate) reruns: Reruns,
    pub(crate) expired: Expired,
}

/// The state of a batch that its operator has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    Submitting,
    Active,
    Paused,
    Cancelled,
    /// Never runs, and belongs to a schedule.
    Template,
    /// A template that only its earlier runs still need, or an abandoned submission.
    Released,
}

/// The restrictions that upstream steps or buckets place on a batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gate {
    /// Whether an `after` step has yet to succeed, or a bucket to be listed. No scheduler claims the batch until then.
    pub(crate) is_waiting: bool,
    pub(crate) halt: Option<Halt>,
}

/// Why a step gets nothing further from upstream until it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Halt {
    /// An upstream step has failed or was cancelled.
    Upstream,
    /// Upstream results are lost, a bucket cannot be used, or the step's items cannot be stored.
    Storage,
}

/// The part of a batch that its scheduler writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The round to which `totals.failed` and `totals.failures` belong.
    pub(crate) round: u32,
    pub(crate) totals: Totals,
    /// The number of pages of results. The catalog sets it.
    pub(crate) pages: u64,
    /// When the last page was recorded, in Unix milliseconds. The catalog sets it.
    pub(crate) updated_ms: u64,
}

/// The part of a batch that its publisher writes, if its files are in place or in S3.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Publication {
    /// The end of the batch for which all files are durable under their names. A retry outdates it.
    pub(crate) covers: Option<Ending>,
    /// Whether the hidden files have yet to be deleted.
    pub(crate) is_cleaning: bool,
    pub(crate) unsaved: Option<Unsaved>,
    pub(crate) report: Option<DirectoryReport>,
    /// Why no file is published for now.
    pub(crate) obstacle: Option<String>,
    /// When the files were saved, in Unix milliseconds. The catalog sets it.
    pub(crate) saved_ms: u64,
}

/// Identifies the results with which the items of a batch have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ending {
    round: u32,
    pages: u64,
    state: BatchState,
}

/// A batch in this node's replica.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) header: Arc<Header>,
    pub(crate) progress: Progress,
    /// The epoch and the node of the latest claim.
    pub(crate) claim: Option<(u64, NodeId)>,
    pub(crate) gate: Gate,
    /// The number of pages of the `each` step's results that have become items.
    pub(crate) cursor: u64,
    /// The batch or pipeline whose items and chunks this run of a schedule shares.
    pub(crate) template: Option<BatchId>,
    /// Whether a merge has dropped accepted items. Set only once the batch has finished.
    pub(crate) has_lost_items: bool,
    /// Set if the batch has a publisher.
    pub(crate) publication: Option<Arc<Publication>>,
}

impl Entry {
    /// Returns the batch's state. A batch with a publisher runs until its files are saved.
    pub(crate) fn state(&self) -> BatchState {
        let state = self.state_of_items();
        if self.publication.is_none() || !state.is_finished() {
            return state;
        }

        match self.current_publication() {
            Some(Publication { is_cleaning: false, unsaved: Some(_), .. }) => BatchState::Failed,
            Some(Publication { is_cleaning: false, .. }) => state,
            _ if self.header.phase == Phase::Cancelled => BatchState::Cancelled,
            _ => BatchState::Running,
        }
    }

    /// Returns the end of the batch's items, once they have ended.
    pub(crate) fn ending(&self) -> Option<Ending> {
        let state = self.state_of_items();
        state.is_finished().then_some(Ending { round: self.header.round, pages: self.progress.pages, state })
    }

    /// Returns the publication if it covers all results.
    pub(crate) fn current_publication(&self) -> Option<&Publication> {
        self.publication.as_deref().filter(|it| it.covers.is_some() && it.covers == self.ending())
    }

    /// Returns whether the publisher has recorded why it cannot continue.
    pub(crate) fn is_saving_blocked(&self) -> bool {
        self.is_publishing() && self.publication.as_ref().is_some_and(|it| it.obstacle.is_some())
    }

    /// Returns whether the batch has, or may get, files to publish. Those of a cancelled batch wait for a retry, because
    /// they could replace the results of a later one.
    pub(crate) fn is_publishing(&self) -> bool {
        let is_started = matches!(self.header.phase, Phase::Active | Phase::Paused);
        self.publication.is_some() && is_started && !self.state().is_finished()
    }

    /// Returns whether the batch waits for its publisher to check the buckets, or to list the inputs.
    pub(crate) fn awaits_listing(&self) -> bool {
        self.gate.is_waiting && self.is_publishing() && self.header.spec.starts_after_listing()
    }

    /// Derives the state from the header and the progress alone.
    pub(crate) fn state_of_items(&self) -> BatchState {
        let header = &self.header;
        let failed = self.failed();
        let Gate { is_waiting, halt } = self.gate;
        let is_complete = !header.is_open
            && !is_waiting
            && self.unfinished() == 0
            && self.progress.totals.final_check() != Some(FinalCheck::Pending);
        let is_halted = halt.is_some() && (is_waiting || self.unfinished() == 0);
        match header.phase {
            Phase::Submitting | Phase::Template | Phase::Released => BatchState::Submitting,
            _ if is_complete && failed == 0 && self.failure_of_items().is_none() => BatchState::Succeeded,
            _ if is_complete || header.spec.max_failures.is_some_and(|max| failed >= max) => {
                BatchState::Failed
            }
            Phase::Cancelled => BatchState::Cancelled,
            _ if is_halted && failed == 0 && halt == Some(Halt::Upstream) => BatchState::UpstreamFailed,
            _ if is_halted => BatchState::Failed,
            Phase::Paused => BatchState::Paused,
            Phase::Active if is_waiting => BatchState::Waiting,
            Phase::Active => BatchState::Running,
        }
    }

    /// Returns why the batch cannot succeed, even if all its items do.
    pub(crate) fn permanent_failure(&self) -> Option<(Cause, String)> {
        if let Some((cause, message)) = self.failure_of_items() {
            return Some((cause, message.to_owned()));
        }

        let Unsaved { count, first } = self.current_publication()?.unsaved.as_ref()?;
        // A retry checks the buckets again.
        if self.gate.is_waiting {
            return Some((Cause::Storage, first.clone()));
        }
        let others = if *count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
        Some((Cause::Storage, format!("{first}{others}. Remove the cause, and submit the batch again")))
    }

    fn failure_of_items(&self) -> Option<(Cause, &'static str)> {
        if self.has_lost_items {
            return Some((Cause::Storage, LOST_ITEMS));
        }
        let message = "a pooled process failed its final check; correct the program, and submit a new batch";
        (self.progress.totals.final_check() == Some(FinalCheck::Failed)).then_some((Cause::Aborted, message))
    }

    /// Returns whether the batch needs a scheduler.
    pub(crate) fn is_scheduled(&self) -> bool {
        !self.gate.is_waiting && matches!(self.state_of_items(), BatchState::Running | BatchState::Paused)
    }

    pub(crate) fn is_template(&self) -> bool {
        matches!(self.header.phase, Phase::Template | Phase::Released)
    }

    /// Returns the number of failed items. A retry reopens them before the scheduler has recorded that.
    pub(crate) fn failed(&self) -> u64 {
        if self.progress.round == self.header.round {
            self.progress.totals.failed
        } else {
            self.progress.clone().reopened(&self.header).totals.failed
        }
    }

    /// Returns the number of successes that no retry has reopened.
    pub(crate) fn succeeded(&self) -> u64 {
        self.progress.totals.succeeded.saturating_sub(self.header.reruns.count_since(self.progress.round))
    }

    /// Returns the number of items without a result.
    pub(crate) fn unfinished(&self) -> u64 {
        self.header.items.saturating_sub(self.succeeded() + self.failed())
    }
}

/// The single items that were reopened since the last retry of all failures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retried {
    /// The round that the last retry of all failures began.
    pub(crate) base: u32,
    /// The round in which each item was last reopened, and the cause of its failure.
    pub(crate) items: BTreeMap<u64, (u32, Cause)>,
}

impl Extension for Retried {
    const TAG: u16 = 1;
    const IS_CRITICAL: bool = true;
}

impl Retried {
    /// Returns whether the list belongs to `round`. A retry of all failures starts a round that no item names.
    pub(crate) fn is_current(&self, round: u32) -> bool {
        self.items.values().any(|it| it.0 == round)
    }

    /// Returns the items that were reopened after `round`, or `None` if all failures were.
    pub(crate) fn since(this: Option<&Self>, round: u32) -> Option<impl Iterator<Item = (u64, Cause)>> {
        let items = this.filter(|it| it.base <= round)?.items.iter();
        Some(items.filter(move |(_, it)| it.0 > round).map(|(index, it)| (*index, it.1)))
    }
}

impl Header {
    /// Returns the first round whose failures of an item still count.
    pub(crate) fn first_round(&self, index: u64) -> u32 {
        let retried = self
            .retried
            .as_ref()
            .map_or(self.round, |it| it.items.get(&index).map_or(it.base, |item| item.0));
        self.reruns.rounds_of(index).fold(retried, u32::max)
    }
}

impl Progress {
    /// Returns the progress in the header's round, without the results that were reopened.
    pub(crate) fn reopened(mut self, header: &Header) -> Self {
        let totals = &mut self.totals;
        match Retried::since(header.retried.as_ref(), self.round) {
            _ if self.round >= header.round => return self,
            None => (totals.failed, totals.failures) = (header.expired.failed, Vec::new()),
            Some(items) => items.filter(|it| it.0 >= header.expired.items).for_each(|(index, cause)| {
                totals.failed = totals.failed.saturating_sub(1);
                for group in totals.failures.iter_mut().filter(|group| group.cause == cause) {
                    if group.examples.first() == Some(&index) {
                        group.message.clear();
                    }
                    group.examples.retain(|example| *example != index);
                    group.count = group.count.saturating_sub(1);
                }
            }),
        }
        totals.failures.retain(|group| group.count > 0);
        totals.succeeded = totals.succeeded.saturating_sub(header.reruns.count_since(self.round));
        Self { round: header.round, ..self }
    }
}
