//! Chooses the worker for the next task, without I/O, a clock or randomness of its own.
//!
//! Workers report their load only every few seconds, while a map starts many tasks at once. The scheduler
//! therefore counts its own tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use phalanx_base::{Generation, NodeId};
use phalanx_placement::{NeverPlaceable, Preferences, Ranking, Requirements};

use crate::choosing::Workforce;

/// The minimum time for which a list of workers is cached.
const LIST_AGE: Duration = Duration::from_secs(1);

/// A list is cached for this multiple of the time that it took to fetch, so that listing takes a small share
/// of the time.
const LIST_AGE_FACTOR: u32 = 20;

/// How long a worker gets no new task after it refused one or was lost with one.
const REST: Duration = Duration::from_secs(1);

/// How long to wait for an eligible worker if there was one before. A restarting worker is back within
/// seconds.
const BACK_MAX: Duration = Duration::from_secs(60);

/// How long to wait for the workers of an unreachable control node, which soon fail over to another.
const SILENT_MAX: Duration = Duration::from_secs(8);

/// The cluster size from which the top-ranked workers are about equally good, so that each of them gets a
/// task from one ranking.
const LARGE: usize = 8 * Preferences::RANKED_MAX;

/// The scheduler's decision for the next task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Next {
    /// Start the task on this boot of this worker.
    Start(NodeId, Generation),
    /// Fetch the list of workers, then try again.
    List,
    /// Try again at `until`, or when a task ends.
    Wait {
        until: Instant,
        /// The reason why no worker can take the task, or `None` if some workers are only at their limit or
        /// cooling down.
        why: Option<NeverPlaceable>,
    },
    /// No worker can take the task, and waiting would not help.
    Never(NeverPlaceable),
}

struct Listed {
    workforce: Workforce,
    /// Whether every live control node responded.
    is_whole: bool,
    until: Instant,
    /// The workers already chosen for the next tasks, in a large cluster.
    ahead: VecDeque<NodeId>,
}

pub(super) struct Places {
    /// The caller's requirements, extended to exclude workers that cannot take a task right now.
    requirements: Requirements,
    excluded: BTreeSet<NodeId>,
    preferences: Preferences,
    per_worker_max: u32,
    listed: Option<Listed>,
    /// The number of this scheduler's tasks on each worker.
    ours: BTreeMap<NodeId, u32>,
    resting: BTreeMap<NodeId, Instant>,
    has_started: bool,
    none_since: Option<Instant>,
}

impl Places {
    pub(super) fn new(requirements: Requirements, preferences: Preferences, per_worker_max: u32) -> Self {
        // A worker that refuses a task cools down, so the rest of the ranking is needed only for later tasks.
        let preferences = preferences.ranked(Preferences::RANKED_MAX);
        Self {
            excluded: requirements.excluded.clone(),
            requirements,
            preferences,
            per_worker_max: per_worker_max.max(1),
            listed: None,
            ours: BTreeMap::new(),
            resting: BTreeMap::new(),
            has_started: false,
            none_since: None,
        }
    }

    /// Stores a new list of workers that took `took` to fetch. `is_complete` is whether every live control
    /// node responded.
    pub(super) fn handle_list(&mut self, now: Instant, workforce: Workforce, took: Duration, is_whole: bool) {
        let until = now + LIST_AGE.max(took * LIST_AGE_FACTOR);
        self.listed = Some(Listed { workforce, is_whole, until, ahead: VecDeque::new() });
    }

    /// Records that a task on `worker` has ended or failed to start.
    pub(super) fn handle_end(&mut self, worker: &NodeId) {
        if let Some(count) = self.ours.get_mut(worker) {
            *count -= 1;
            if *count == 0 {
                self.ours.remove(worker);
            }
        }
        if let Some(listed) = &mut self.listed {
            listed.workforce.note_end(worker);
        }
        self.look_at(worker);
    }

    /// Starts a cooldown for a worker that refused a task for a temporary reason.
    pub(super) fn handle_refusal(&mut self, now: Instant, worker: &NodeId) {
        self.resting.insert(worker.clone(), now + REST);
        self.look_at(worker);
    }

    /// Starts a cooldown for a worker that was lost with a task, and discards the cached list.
    pub(super) fn handle_loss(&mut self, now: Instant, worker: &NodeId) {
        self.handle_refusal(now, worker);
        self.listed = None;
    }

    /// Decides what to do for the next task. Pass a new random `seed` to each call.
    pub(super) fn next(&mut self, now: Instant, seed: u64) -> Next {
        let rested: Vec<NodeId> =
            self.resting.iter().filter(|(_, until)| **until <= now).map(|(node, _)| node.clone()).collect();
        for worker in rested {
            self.resting.remove(&worker);
            self.look_at(&worker);
        }
        let Some(listed) = self.listed.as_mut().filter(|listed| now < listed.until) else {
            return Next::List;
        };
        while let Some(worker) = listed.ahead.pop_front() {
            if !self.requirements.excluded.contains(&worker)
                && let Some(generation) = listed.workforce.note_start(&worker)
            {
                return self.start(worker, generation);
            }
        }
        listed.workforce.set_seed(seed);
        let never = match listed.workforce.choose(&self.requirements, &self.preferences) {
            Ok(choice) => {
                let best = choice.best().clone();
                if listed.workforce.len() >= LARGE && is_by_load_alone(&self.preferences) {
                    listed.ahead = choice.ranked()[1..].iter().map(|ranked| ranked.node.clone()).collect();
                }
                drop(choice);
                // The chosen worker is always in the list.
                let Some(generation) = listed.workforce.note_start(&best) else { return Next::List };
                return self.start(best, generation);
            }
            Err(never) => never,
        };
        let until =
            self.resting.values().copied().min().map_or(listed.until, |rested| rested.min(listed.until));
        if self.requirements.excluded.len() > self.excluded.len() {
            return Next::Wait { until, why: None };
        }
        let since = *self.none_since.get_or_insert(now);
        let patience = match listed.is_whole {
            _ if self.has_started => BACK_MAX,
            true => Duration::ZERO,
            false => SILENT_MAX,
        };
        if never.may_pass() || now < since + patience {
            return Next::Wait { until, why: Some(never) };
        }
        Next::Never(never)
    }

    fn start(&mut self, worker: NodeId, generation: Generation) -> Next {
        *self.ours.entry(worker.clone()).or_default() += 1;
        self.look_at(&worker);
        (self.has_started, self.none_since) = (true, None);
        Next::Start(worker, generation)
    }

    /// Updates whether `worker` is excluded from getting another task.
    fn look_at(&mut self, worker: &NodeId) {
        let is_full = self.ours.get(worker).is_some_and(|count| *count >= self.per_worker_max);
        if is_full || self.resting.contains_key(worker) || self.excluded.contains(worker) {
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

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn workforce(names: impl IntoIterator<Item = String>, status: NodeStatus) -> Workforce {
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
        Workforce::new(Nodes { nodes, silent: Vec::new() }, 7)
    }

    fn named(names: &[&str]) -> Workforce {
        workforce(names.iter().map(|name| (*name).to_owned()), NodeStatus::Ready)
    }

    fn places(per_worker_max: u32) -> Places {
        Places::new(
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
    fn each_worker_gets_its_share_and_the_next_one_waits_for_a_place() {
        let (now, mut places) = (Instant::now(), places(2));
        assert_eq!(places.next(now, 1), Next::List);
        places.handle_list(now, named(&["a", "b"]), QUICK, true);
        let mut taken: Vec<String> = (0..4).map(|seed| started(places.next(now, seed))).collect();
        taken.sort();
        assert_eq!(taken, ["a", "a", "b", "b"]);
        assert_eq!(places.next(now, 5), Next::Wait { until: now + LIST_AGE, why: None });
        places.handle_end(&node("b"));
        assert_eq!(started(places.next(now, 6)), "b");
        // A list that was slow to fetch is cached for longer.
        assert_eq!(places.next(now + LIST_AGE, 7), Next::List);
        places.handle_list(now, named(&["a", "b"]), LIST_AGE, true);
        assert!(matches!(places.next(now + LIST_AGE * 19, 8), Next::Wait { why: None, .. }));
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn a_worker_that_refuses_rests_and_one_that_is_lost_is_looked_for() {
        let (now, mut places) = (Instant::now(), places(9));
        places.handle_list(now, named(&["a", "b"]), QUICK, true);
        places.handle_refusal(now, &node("a"));
        assert!((0..5).all(|seed| started(places.next(now, seed)) == "b"));
        places.handle_refusal(now + QUICK, &node("b"));
        assert_eq!(places.next(now + QUICK, 5), Next::Wait { until: now + REST, why: None });
        places.handle_list(now + REST, named(&["a", "b"]), QUICK, true);
        assert_eq!(started(places.next(now + REST, 6)), "a");
        places.handle_loss(now + REST, &node("a"));
        assert_eq!(places.next(now + REST, 7), Next::List);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant will do")]
    fn it_waits_where_a_worker_may_come_and_says_why_not_where_none_will() {
        let begin = Instant::now();
        let mut first = places(1);
        first.handle_list(begin, named(&[]), QUICK, true);
        assert!(matches!(first.next(begin, 1), Next::Never(_)), "there has never been a worker");
        let mut silent = places(1);
        silent.handle_list(begin, named(&[]), QUICK, false);
        assert!(matches!(silent.next(begin, 1), Next::Wait { why: Some(_), .. }));
        silent.handle_list(begin + SILENT_MAX, named(&[]), QUICK, false);
        assert!(matches!(silent.next(begin + SILENT_MAX, 1), Next::Never(_)));
        let mut busy = places(1);
        for seconds in [0, 3_600] {
            let now = begin + Duration::from_secs(seconds);
            busy.handle_list(now, workforce(["a".to_owned()], NodeStatus::Standby), QUICK, true);
            assert!(matches!(busy.next(now, 1), Next::Wait { why: Some(_), .. }));
        }
        let mut lost = places(1);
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
    fn in_a_large_cluster_one_choice_is_good_for_many_tasks() {
        let (now, mut places) = (Instant::now(), places(1));
        let names = (0..LARGE + 10).map(|number| format!("w{number}"));
        places.handle_list(now, workforce(names, NodeStatus::Ready), QUICK, true);
        let taken: BTreeSet<String> = (0..300).map(|seed| started(places.next(now, seed))).collect();
        assert_eq!(taken.len(), 300);
        assert_eq!(places.listed.unwrap().ahead.len(), Preferences::RANKED_MAX * 5 - 300);
    }
}
