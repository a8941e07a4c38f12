//! Mass failure detection: the loss of so many workers at once that a shared cause is likely, such as a
//! switch, a provider or this node's own network.
//!
//! A single lost worker is best replaced quickly. If most workers are lost within seconds, the network path
//! to them has more likely failed and they are still running. Replacements would then duplicate their tasks
//! or overload the remaining workers, so the node reports a mass failure and nothing is replaced while it
//! lasts. (Eureka calls this *self-preservation*. Kubernetes likewise stops evicting in a zone where most
//! nodes are unready.)
//!
//! Each shard counts its own losses in [`Losses`], and [`MassFailure`] evaluates the sum.

use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::SortedSet;

/// The time window within which lost workers count toward the same mass failure.
pub const MASS_WINDOW: Duration = Duration::from_secs(30);

/// A mass failure is declared only if at least this many workers are known. In a smaller cluster, most
/// workers (two of three, say) could plausibly fail for unrelated reasons.
pub const MASS_KNOWN_MIN: usize = 4;

/// How this node counts a worker when it tallies lost workers to detect a mass failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Presence {
    /// The worker is not counted: it was never hosted here, is hosted elsewhere, stopped gracefully, or was
    /// forgotten.
    #[default]
    Away,
    /// The worker is hosted here.
    Hosted,
    /// The worker was hosted here until its link was lost at this time.
    Missing(Instant),
}

/// The numbers of hosted and lost workers, used to detect a mass failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LossCounts {
    /// The number of workers hosted here.
    pub hosted: usize,
    /// The number of workers that were lost within [`MASS_WINDOW`] and have not returned.
    pub recent: usize,
    /// The number of lost workers that have neither returned nor been forgotten, including those in `recent`.
    pub missing: usize,
}

impl LossCounts {
    /// Sums the counts of several shards.
    #[must_use]
    pub fn joined<'a>(counts: impl IntoIterator<Item = &'a Self>) -> Self {
        counts.into_iter().fold(Self::default(), |sum, counts| Self {
            hosted: sum.hosted + counts.hosted,
            recent: sum.recent + counts.recent,
            missing: sum.missing + counts.missing,
        })
    }

    /// Returns the number of workers that this node hosted `MASS_WINDOW` ago: those that it still hosts, plus
    /// those lost since.
    fn known(self) -> usize {
        self.hosted + self.recent
    }

    fn is_mass(self) -> bool {
        self.known() >= MASS_KNOWN_MIN && self.recent * 2 > self.known()
    }
}

/// The lost workers of one shard. Holds at most one entry per proxy.
#[derive(Debug, Default)]
pub(super) struct Losses {
    hosted: usize,
    missing: usize,
    recent: SortedSet<(Instant, NodeId)>,
}

impl Losses {
    /// Updates the counts of hosted and missing workers after `worker` has changed from one state to another.
    pub(super) fn change(&mut self, worker: &NodeId, from: Presence, to: Presence) {
        match from {
            Presence::Away => {}
            Presence::Hosted => self.hosted -= 1,
            Presence::Missing(at) => {
                self.missing -= 1;
                self.recent.remove(&(at, worker.clone()));
            }
        }
        match to {
            Presence::Away => {}
            Presence::Hosted => self.hosted += 1,
            Presence::Missing(at) => {
                self.missing += 1;
                self.recent.insert((at, worker.clone()));
            }
        }
    }

    pub(super) fn counts(&self) -> LossCounts {
        LossCounts { hosted: self.hosted, recent: self.recent.len(), missing: self.missing }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.recent.first().map(|(at, _)| *at + MASS_WINDOW)
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        while self.poll_timeout().is_some_and(|at| at <= now) {
            self.recent.pop_first();
        }
    }
}

/// The start or end of a mass failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MassChange {
    /// A mass failure has begun: most workers are lost.
    Began {
        /// The number of workers lost within [`MASS_WINDOW`].
        lost: usize,
        /// The number of workers that this node had before the losses.
        known: usize,
    },
    /// The mass failure has ended: most of the lost workers have returned or been forgotten.
    Ended,
}

/// A detector for the start and end of a mass failure. It needs no clock, because [`LossCounts`] already
/// reflects the time window.
#[derive(Debug, Clone, Copy, Default)]
pub struct MassFailure {
    /// The peak number of missing workers, or `None` if there is no mass failure.
    peak_missing: Option<usize>,
}

impl MassFailure {
    /// Updates the detector with new counts of lost workers. Returns a change exactly once when a mass
    /// failure starts, and once when it ends.
    pub fn handle_counts(&mut self, counts: LossCounts) -> Option<MassChange> {
        let is_mass = counts.is_mass();
        match self.peak_missing {
            None if is_mass => {
                self.peak_missing = Some(counts.missing);
                Some(MassChange::Began { lost: counts.recent, known: counts.known() })
            }
            None => None,
            Some(worst) if !is_mass && counts.missing * 2 < worst => {
                self.peak_missing = None;
                Some(MassChange::Ended)
            }
            Some(worst) => {
                self.peak_missing = Some(worst.max(counts.missing));
                None
            }
        }
    }

    /// Returns whether a mass failure is in progress.
    #[must_use]
    pub fn lasts(&self) -> bool {
        self.peak_missing.is_some()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn counts(hosted: usize, recent: usize, missing: usize) -> LossCounts {
        LossCounts { hosted, recent, missing }
    }

    #[test]
    fn begins_above_half_lost_and_ends_when_most_return() {
        let mut mass = MassFailure::default();
        assert_eq!(mass.handle_counts(counts(0, 3, 3)), None, "three are too few");
        assert_eq!(mass.handle_counts(counts(5, 5, 9)), None, "half is not most");
        assert_eq!(mass.handle_counts(counts(4, 6, 6)), Some(MassChange::Began { lost: 6, known: 10 }));
        assert_eq!(mass.handle_counts(counts(0, 10, 10)), None, "the start is reported only once");
        assert_eq!(mass.handle_counts(counts(0, 0, 10)), None, "time alone does not end it");
        assert_eq!(mass.handle_counts(counts(5, 0, 5)), None);
        assert!(mass.lasts());
        assert_eq!(mass.handle_counts(counts(6, 0, 4)), Some(MassChange::Ended));
        assert!(!mass.lasts());
    }

    #[test]
    fn further_losses_prolong_mass_failure() {
        let mut mass = MassFailure::default();
        assert!(mass.handle_counts(counts(8, 10, 10)).is_some());
        // Eight more workers are lost, and then the first ten are forgotten. The mass failure continues.
        assert_eq!(mass.handle_counts(counts(0, 8, 18)), None);
        assert_eq!(mass.handle_counts(counts(0, 8, 8)), None, "most are still lost");
        assert_eq!(mass.handle_counts(counts(0, 0, 8)), Some(MassChange::Ended));
    }

    /// An action that a simulated worker takes.
    #[derive(Debug, Clone, Copy)]
    enum Action {
        Attach,
        Lose,
        Leave,
    }

    fn actions() -> impl Strategy<Value = Vec<(u64, usize, Action)>> {
        let action =
            prop_oneof![4 => Just(Action::Attach), 3 => Just(Action::Lose), 1 => Just(Action::Leave)];
        prop::collection::vec((0u64..9_000, 0usize..12, action), 1..200)
    }

    proptest! {
        /// Compares mass failure detection with a model that recounts the workers at each step. The counts
        /// must match the model's. A mass failure must begin exactly when most of at least four workers are
        /// lost within `MASS_WINDOW`, and must last until most of them return. The next timeout must never be
        /// more than that window away.
        #[test]
        fn counts_match_model_and_window_is_bounded(turns in actions()) {
            let names: Vec<NodeId> = (0..12).map(|number| NodeId::new(&format!("w{number}")).unwrap()).collect();
            let mut now = Instant::now();
            let mut losses = Losses::default();
            let mut mass = MassFailure::default();
            let mut presences = [Presence::Away; 12];
            let mut worst = None;
            for (passed, worker, action) in turns {
                now += Duration::from_millis(passed);
                losses.handle_timeout(now);
                let next = match (action, presences[worker]) {
                    (Action::Attach, _) => Presence::Hosted,
                    (Action::Lose, Presence::Hosted) => Presence::Missing(now),
                    (Action::Lose, same) => same,
                    (Action::Leave, _) => Presence::Away,
                };
                if next != presences[worker] {
                    losses.change(&names[worker], presences[worker], next);
                    presences[worker] = next;
                }

                let count = |is: &dyn Fn(&Presence) -> bool| presences.iter().filter(|presence| is(presence)).count();
                let hosted = count(&|presence| *presence == Presence::Hosted);
                let missing = count(&|presence| matches!(presence, Presence::Missing(_)));
                let recent = count(&|presence| matches!(presence, Presence::Missing(at) if now < *at + MASS_WINDOW));
                prop_assert_eq!(losses.counts(), counts(hosted, recent, missing));
                prop_assert!(losses.poll_timeout().is_none_or(|at| at > now && at <= now + MASS_WINDOW));

                let is_mass = hosted + recent >= MASS_KNOWN_MIN && recent > hosted;
                let change = mass.handle_counts(losses.counts());
                let expected = match worst {
                    None if is_mass => Some(MassChange::Began { lost: recent, known: hosted + recent }),
                    Some(worst) if !is_mass && missing * 2 < worst => Some(MassChange::Ended),
                    _ => None,
                };
                prop_assert_eq!(change, expected);
                worst = match change {
                    Some(MassChange::Began { .. }) => Some(missing),
                    Some(MassChange::Ended) => None,
                    None => worst.map(|worst: usize| worst.max(missing)),
                };
                prop_assert_eq!(mass.lasts(), worst.is_some());
            }
        }
    }
}
