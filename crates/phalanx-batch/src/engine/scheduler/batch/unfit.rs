//! Keeps items away from *unfit* workers, which cannot provide the batch's Python environment.
//!
//! Such a worker's attempt is not recorded while another worker may be fit. Once all are unfit, the items fail.

use std::time::Duration;

use phalanx_base::NodeId;
use phalanx_jobs::items::{Content, INLINE_BYTES_MAX, ItemEnd};
use tokio::time::Instant;

use super::{Batch, Post};

/// The time after which an unfit worker is tried again.
const TRIAL_INTERVAL: Duration = Duration::from_secs(60);

/// The number of unfit workers that the warning names.
const NAMES_MAX: usize = 5;

pub(super) struct Unfitness {
    pub(super) reason: String,
    trial_at: Instant,
}

impl Batch {
    /// An unreachable worker counts until it is lost, so that a short outage fails no item.
    fn has_candidate(&self) -> bool {
        let takes_items = |post: &Post| post.is_eligible && !post.has_left && post.refusal.is_none();
        self.posts.values().any(|post| takes_items(post) && post.unfitness.is_none())
    }

    /// Returns whether a worker must leave the items to others.
    pub(super) fn is_barred(&self, now: Instant, post: &Post) -> bool {
        post.unfitness.as_ref().is_some_and(|it| now < it.trial_at) && self.has_candidate()
    }

    /// Updates the fitness of the reporting worker, whose `post` is not among the others. Returns whether the item
    /// goes back to the pool without a result.
    pub(super) fn note_fitness(
        &mut self,
        now: Instant,
        worker: &NodeId,
        post: &mut Post,
        end: &ItemEnd,
    ) -> bool {
        if let Some(failure) = end.failure.as_ref().filter(|_| end.is_unfit()) {
            let unfitness = Unfitness { reason: failure.message.clone(), trial_at: now + TRIAL_INTERVAL };
            if post.unfitness.replace(unfitness).is_none() {
                self.unannounced.insert(worker.clone());
            }
            return self.has_candidate();
        }
        if post.unfitness.is_some() && end.failure.is_none() && !self.is_barred(now, post) {
            post.unfitness = None;
            if !self.has_candidate() {
                // Only some items of the queue need what all workers lack.
                self.posts.values_mut().for_each(|other| other.unfitness = None);
            }
        }
        false
    }

    /// Names the newly unfit workers in the log of a success, which every client shows, and which outlasts the scheduler.
    pub(super) fn announce_unfit(&mut self, end: &mut ItemEnd) {
        let Content::Inline(log) = &mut end.log else { return };
        if self.unannounced.is_empty() || end.failure.is_some() || log.len() > INLINE_BYTES_MAX {
            return;
        }
        let workers = std::mem::take(&mut self.unannounced);
        let unfit =
            workers.iter().filter_map(|it| Some((it.as_str(), self.posts.get(it)?.unfitness.as_ref()?)));
        let (names, causes): (Vec<_>, Vec<_>) = unfit.take(NAMES_MAX).unzip();
        let Some(Unfitness { reason, .. }) = causes.first() else { return };
        let (names, more) = (names.join(", "), if workers.len() > NAMES_MAX { " and others" } else { "" });
        let line = format!("phalanx: warning: no work goes to {names}{more}: {reason}\n");
        *log = [log, line.as_bytes()].concat().into();
    }
}
