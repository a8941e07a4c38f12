//! Chooses the worker for the next task, without I/O, a clock or randomness of its own.
//!
//! Workers report their load only every few seconds, while a map starts many tasks at once. The scheduler
//! therefore counts its own tasks.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use phalanx_base::sorted::SortedMap;
use phalanx_base::{Generation, NodeId, Resources};
use phalanx_placement::{NeverPlaceable, Preferences, Ranking, Requirements};

use crate::worker_list::SharedWorkforce;

/// The minimum time for which a list of workers is cached.
const LIST_TTL: Duration = Duration::from_secs(1);

/// The list of workers is cached for this many times as long as it took to fetch, so that only a small share
/// of the time is spent fetching it.
const LIST_TTL_FACTOR: u32 = 20;

/// How long a worker gets no new task after it refused one or was lost with one.
const COOLDOWN: Duration = Duration::from_secs(1);

/// How long to wait for an eligible worker when there is none, but this scheduler has started a task before.
/// The wait is long enough for a worker to restart, which takes seconds.
const WORKER_RETURN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for the workers of an unreachable control node, which soon fail over to another.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(8);

/// The number of workers at which a cluster counts as large. In a large cluster, the scheduler ranks the
/// workers once for several tasks and gives one task to each top-ranked worker, because those workers are
/// about equally good.
const LARGE: usize = 8 * Preferences::RANKED_MAX;

/// The scheduler's decision for the next task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Next {
    /// Start the task on this worker, which must still have this generation.
    Start(NodeId, Generation),
    /// Fetch the list of workers, then try again.
    List,
    /// The task cannot be placed now. Try again at `until`, or when another task ends.
    Wait {
        until: Instant,
        /// The reason why no worker can take the task. It is `None` if suitable workers exist, but are at
        /// their task limit or in a temporary backoff.
        why: Option<NeverPlaceable>,
    },
    /// No worker can take the task, and waiting would not help.
    Never(NeverPlaceable),
}

struct Listed {
    workforce: SharedWorkforce,
    /// Whether every live control node responded.
    is_complete: bool,
    until: Instant,
    /// The workers that were chosen in advance for the next tasks. Used only in a large cluster.
    ahead: VecDeque<NodeId>,
}

pub(super) struct Scheduler {
    /// The caller's requirements, extended to exclude workers that cannot take a task right now.
    requirements: Requirements,
    excluded: BTreeSet<NodeId>,
    preferences: Preferences,
    needs: Resources,
    per_worker_max: u32,
    listed: Option<Listed>,
    /// The number of this scheduler's tasks on each worker.
    task_counts: SortedMap<NodeId, u32>,
    cooldowns: SortedMap<NodeId, Instant>,
    has_started: bool,
    none_since: Option<Instant>,
}

impl Scheduler {
    pub(super) fn new(requirements: Requirements, preferences: Preferences, per_worker_max: u32) -> Self {
        // Rank as many workers as possible, for use by later tasks. A refused task does not need the ranking,
        // because the cooldown excludes the worker that refused it.
        let preferences = preferences.ranked(Preferences::RANKED_MAX);
        Self {
            excluded: requirements.excluded.clone(),
            needs: requirements.needed(),
            requirements,
            preferences,
            per_worker_max: per_worker_max.max(1),
            listed: None,
            task_counts: SortedMap::new(),
            cooldowns: SortedMap::new(),
            has_started: false,
            none_since: None,
        }
    }

    /// Stores a new list of workers that took `took` to fetch. `is_complete` is whether every live control
    /// node responded.
    pub(super) fn handle_list(
        &mut self,
        now: Instant,
        workforce: SharedWorkforce,
        took: Duration,
        is_complete: bool,
    ) {
        let until = now + LIST_TTL.max(took * LIST_TTL_FACTOR);
        self.listed = Some(Listed { workforce, is_complete, until, ahead: VecDeque::new() });
    }

    /// Records that a task on `worker` has ended or failed to start.
    pub(super) fn handle_end(&mut self, worker: &NodeId) {
        if let Some(count) = self.task_counts.get_mut(worker) {
            *count -= 1;
            if *count == 0 {
                self.task_counts.remove(worker);
            }
        }
        if let Some(listed) = &mut self.listed {
            listed.workforce.lock().note_end(worker);
        }
        self.update_exclusion(worker);
    }

    /// Starts a cooldown for a worker that refused a task for a temporary reason.
    pub(super) fn handle_refusal(&mut self, now: Instant, worker: &NodeId) {
        self.cooldowns.insert(worker.clone(), now + COOLDOWN);
        self.update_exclusion(worker);
    }

    /// Handles the loss of a worker while it ran a task. The worker gets no tasks for a cooldown period, and
    /// the cached list of workers is discarded.
    pub(super) fn handle_loss(&mut self, now: Instant, worker: &NodeId) {
        self.handle_refusal(now, worker);
        self.listed = None;
    }

    /// Decides what to do for the next task. Pass a new random `seed` to each call.
    pub(super) fn next(&mut self, now: Instant, seed: u64) -> Next {
        let cooled_down: Vec<NodeId> =
            self.cooldowns.iter().filter(|(_, until)| **until <= now).map(|(node, _)| node.clone()).collect();
        for worker in cooled_down {
            self.cooldowns.remove(&worker);
            self.update_exclusion(&worker);
        }

        let Some(listed) = self.listed.as_mut().filter(|listed| now < listed.until) else {
            return Next::List;
        };
        let shared = listed.workforce.clone();
        let mut workforce = shared.lock();
        while let Some(worker) = listed.ahead.pop_front() {
            if !self.requirements.excluded.contains(&worker)
                && let Some(generation) = workforce.note_start(&worker)
            {
                drop(workforce);
                return self.start(worker, generation);
            }
        }

        workforce.set_seed(seed);
        let never = match workforce.choose(&self.requirements, &self.preferences) {
            Ok(choice) => {
                let best = choice.best().clone();
                if workforce.len() >= LARGE && is_by_load_alone(&self.preferences) {
                    listed.ahead = choice.ranked()[1..].iter().map(|ranked| ranked.node.clone()).collect();
                }
                drop(choice);
                // The chosen worker is always in the list.
                let Some(generation) = workforce.note_start(&best) else { return Next::List };
                drop(workforce);
                return self.start(best, generation);
            }
            Err(never) => never,
        };

        let until = self.cooldowns.values().copied().fold(listed.until, Instant::min);
        if self.requirements.excluded.len() > self.excluded.len() {
            return Next::Wait { until, why: None };
        }

        let since = *self.none_since.get_or_insert(now);
        let timeout = if self.has_started {
            WORKER_RETURN_TIMEOUT
        } else if listed.is_complete {
            Duration::ZERO
        } else {
            FAILOVER_TIMEOUT
        };
        if never.may_pass() || now < since + timeout {
            return Next::Wait { until, why: Some(never) };
        }
        Next::Never(never)
    }

    fn start(&mut self, worker: NodeId, generation: Generation) -> Next {
        *self.task_counts.entry(worker.clone()).or_default() += 1;
        self.update_exclusion(&worker);
        self.has_started = true;
        self.none_since = None;
        Next::Start(worker, generation)
    }

    /// Updates whether `worker` is excluded from getting another task.
    fn update_exclusion(&mut self, worker: &NodeId) {
        let slots = match &self.listed {
            Some(listed) if !self.needs.is_empty() => listed.workforce.lock().slots(worker, &self.needs),
            _ => u64::MAX,
        };
        let limit = slots.min(self.per_worker_max.into());
        let is_full = self.task_counts.get(worker).is_some_and(|count| u64::from(*count) >= limit);
        if is_full || self.cooldowns.contains_key(worker) || self.excluded.contains(worker) {
            self.requirements.excluded.insert(worker.clone());
        } else {
            self.requirements.excluded.remove(worker);
        }
    }
}

/// Returns whether the ranking depends only on load, so that any of the top workers will do.
fn is_by_load_alone(preferences: &Preferences) -> bool {
    preferences.affinities().is_empty()
        && preferences.spreads().is_empty()
        && !matches!(preferences.ranking(), Ranking::Pack(_))
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Fence, Labels, NodeStatus, Usage};
    use phalanx_jobs::{NodeSummary, Nodes};
    use phalanx_placement::Metric;

    use super::*;
    use crate::workforce::Workforce;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn workforce(names: impl IntoIterator<Item = String>, status: NodeStatus) -> SharedWorkforce {
        let summary = |name: String| NodeSummary {
            node: node(&name),
            generation: Generation::from_u64(3),
            owner: node("c"),
            fence: Fence(1),
            status,
            tasks: 0,
            labels: Labels::default(),
            classes: Vec::new(),
            usage: Usage::default(),
        };
        let mut nodes: Vec<NodeSummary> = names.into_iter().map(summary).collect();
        nodes.sort_by(|a, b| a.node.cmp(&b.node));
        SharedWorkforce::new(Workforce::new(Nodes { nodes, silent: Vec::new() }, 7))
    }

    fn named(names: &[&str]) -> SharedWorkforce {
        workforce(names.iter().map(|name| (*name).to_owned()), NodeStatus::Ready)
    }

    fn new_scheduler(per_worker_max: u32) -> Scheduler {
        Scheduler::new(
            Requirements::default(),
            Preferences::new(Ranking::LeastLoaded(Metric::Cpu)),
            per_worker_max,
        )
    }

    fn started(next: Next) -> String {
        match next {
            Next::Start(worker, generation) if generation == Generation::from_u64(3) => worker.to_string(),
            other => panic!("{other:?}"),
        }
    }

    const QUICK: Duration = Duration::from_millis(1);

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn tasks_are_limited_per_worker_and_wait_for_a_slot() {
        let now = Instant::now();
        let mut scheduler = new_scheduler(2);
        assert_eq!(scheduler.next(now, 1), Next::List);
        scheduler.handle_list(now, named(&["a", "b"]), QUICK, true);
        let mut taken: Vec<String> = (0..4).map(|seed| started(scheduler.next(now, seed))).collect();
        taken.sort();
        assert_eq!(taken, ["a", "a", "b", "b"]);
        assert_eq!(scheduler.next(now, 5), Next::Wait { until: now + LIST_TTL, why: None });
        scheduler.handle_end(&node("b"));
        assert_eq!(started(scheduler.next(now, 6)), "b");
        // A list that was slow to fetch is cached for longer.
        assert_eq!(scheduler.next(now + LIST_TTL, 7), Next::List);
        scheduler.handle_list(now, named(&["a", "b"]), LIST_TTL, true);
        assert!(matches!(scheduler.next(now + LIST_TTL * 19, 8), Next::Wait { why: None, .. }));
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn refusal_starts_cooldown_and_loss_refreshes_the_list() {
        let now = Instant::now();
        let mut scheduler = new_scheduler(9);
        scheduler.handle_list(now, named(&["a", "b"]), QUICK, true);
        scheduler.handle_refusal(now, &node("a"));
        assert!((0..5).all(|seed| started(scheduler.next(now, seed)) == "b"));
        scheduler.handle_refusal(now + QUICK, &node("b"));
        assert_eq!(scheduler.next(now + QUICK, 5), Next::Wait { until: now + COOLDOWN, why: None });
        scheduler.handle_list(now + COOLDOWN, named(&["a", "b"]), QUICK, true);
        assert_eq!(started(scheduler.next(now + COOLDOWN, 6)), "a");
        scheduler.handle_loss(now + COOLDOWN, &node("a"));
        assert_eq!(scheduler.next(now + COOLDOWN, 7), Next::List);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn waits_only_while_a_worker_may_become_available() {
        let begin = Instant::now();
        let mut first = new_scheduler(1);
        first.handle_list(begin, named(&[]), QUICK, true);
        assert!(matches!(first.next(begin, 1), Next::Never(_)), "there has never been a worker");
        let mut incomplete = new_scheduler(1);
        incomplete.handle_list(begin, named(&[]), QUICK, false);
        assert!(matches!(incomplete.next(begin, 1), Next::Wait { why: Some(_), .. }));
        incomplete.handle_list(begin + FAILOVER_TIMEOUT, named(&[]), QUICK, false);
        assert!(matches!(incomplete.next(begin + FAILOVER_TIMEOUT, 1), Next::Never(_)));
        let mut busy = new_scheduler(1);
        for seconds in [0, 3_600] {
            let now = begin + Duration::from_secs(seconds);
            busy.handle_list(now, workforce(["a".to_owned()], NodeStatus::Standby), QUICK, true);
            assert!(matches!(busy.next(now, 1), Next::Wait { why: Some(_), .. }));
        }
        let mut lost = new_scheduler(1);
        lost.handle_list(begin, named(&["a"]), QUICK, true);
        started(lost.next(begin, 1));
        lost.handle_end(&node("a"));
        for (seconds, waits) in [(10, true), (69, true), (70, false)] {
            let now = begin + Duration::from_secs(seconds);
            lost.handle_list(now, named(&[]), QUICK, true);
            assert_eq!(matches!(lost.next(now, 1), Next::Wait { why: Some(_), .. }), waits, "{seconds}");
        }
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn large_cluster_reuses_one_ranking_for_many_tasks() {
        let now = Instant::now();
        let mut scheduler = new_scheduler(1);
        let names = (0..LARGE + 10).map(|number| format!("w{number}"));
        scheduler.handle_list(now, workforce(names, NodeStatus::Ready), QUICK, true);
        let taken: BTreeSet<String> = (0..300).map(|seed| started(scheduler.next(now, seed))).collect();
        assert_eq!(taken.len(), 300);
        assert_eq!(scheduler.listed.unwrap().ahead.len(), Preferences::RANKED_MAX * 5 - 300);
    }
}
