//! Where an instance goes: of the workers that take one more, the best by the job's preferences; and of those that are as good, the one
//! with the fewest instances of the job.
//!
//! Reports of how full workers are come seconds after a task has started, so by them alone all instances would go to the worker
//! that was the emptiest. Only `Ranking::Pack` wants that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use phalanx_base::{NodeId, NodeStatus};
use phalanx_placement::{
    Choice, Class, NeverPlaceable, Preferences, Purpose, Ranked, Ranking, Requirements, WorkerView, choose,
};

use crate::backoff::mixed;
use crate::nodes::{Node, Nodes};
use crate::spec::JobSpec;

/// Of how many workers the one with the fewest instances is taken.
const RANKED: usize = Preferences::RANKED_MAX;

/// By how much a worker may be worse than the best, and how many more tasks it may have, to be taken for as good.
const NEAR_SCORE: f64 = 0.03;
const NEAR_TASKS: u32 = 1;

/// Who may run instances of a job.
#[derive(Debug)]
pub(crate) struct Placing {
    class: Class,
    requirements: Requirements,
    preferences: Preferences,
}

/// How many instances of a job are at each worker.
pub(crate) type Crowd = BTreeMap<NodeId, u32>;

/// Why an instance has no worker now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// No worker will do.
    Never(NeverPlaceable),
    /// So many workers would do, and take no more: each has a number of tasks between these.
    Full { workers: usize, fewest: u32, most: u32 },
}

impl Obstacle {
    /// Whether waiting alone may help.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Self::Never(never) => never.may_pass(),
            Self::Full { .. } => true,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never(never) => never.fmt(f),
            Self::Full { workers, fewest, most } => {
                let be = if *workers == 1 { "worker is" } else { "workers are" };
                let between = if fewest == most { "of" } else { "to" };
                write!(f, "{workers} {be} full ({fewest} {between} {most} tasks)")
            }
        }
    }
}

impl Placing {
    pub(crate) fn new(spec: &JobSpec) -> Self {
        let class = spec.class.clone();
        Self {
            requirements: Requirements {
                purpose: Purpose::Task,
                class: Some(class.clone()),
                ..spec.requirements.clone()
            },
            preferences: spec.preferences.clone().ranked(RANKED),
            class,
        }
    }

    /// Whether a worker meets what lasts: class, labels, and not being excluded.
    pub(crate) fn matches(&self, node: &Node) -> bool {
        self.keeps(node) && self.requirements.selector.matches(&node.report.labels)
    }

    /// Whether an instance may stay at a worker. The object that it was started beside may have gone since: it has that until it ends.
    pub(crate) fn keeps(&self, node: &Node) -> bool {
        let report = &node.report;
        let mut lasting =
            self.requirements.selector.clauses().iter().filter(|clause| clause.object().is_none());
        report.classes.contains(&self.class)
            && self.requirements.knows_checks(&report.classes)
            && lasting.all(|clause| clause.matches(&report.labels))
            && !self.requirements.excluded.contains(&report.node)
    }

    /// The best worker for one more instance. A worker that is to be avoided is taken where there is no other.
    ///
    /// # Errors
    /// Why there is none.
    pub(crate) fn place(
        &self,
        nodes: &Nodes,
        crowd: &Crowd,
        avoided: Option<&NodeId>,
        seed: u64,
    ) -> Result<NodeId, Obstacle> {
        let lot = mixed(seed);
        let place = |is_full: &dyn Fn(&Node) -> bool| {
            let views = nodes.iter().map(|(name, node)| {
                let view = view(name, node, crowd);
                // What runs at a full worker counts for the spreads all the same.
                let status = if is_full(node) { NodeStatus::Standby } else { view.status };
                WorkerView { status, ..view }
            });
            let choice = choose(&self.requirements, &self.preferences, views, lot)?;
            Ok(self.pick(&choice, nodes, crowd, avoided, lot).clone())
        };
        // One that has refused a task is tried again only where no other one has room.
        let may_try = Cell::new(false);
        let has_refused = |node: &Node| {
            let has_refused = node.room.has_refused(&self.class);
            may_try.set(may_try.get() || has_refused && self.full_at(node).is_none());
            has_refused
        };
        let placed = match place(&has_refused) {
            Err(_) if may_try.get() => place(&|node| self.full_at(node).is_some()),
            placed => placed,
        };
        placed.map_err(|never| self.full(nodes).unwrap_or(Obstacle::Never(never)))
    }

    /// One of the best two with the fewest instances of the job. Other control nodes place other jobs at the same time and by the same
    /// reports: where the two are about equal a lot decides, so that not all take the same one.
    fn pick<'c>(
        &self,
        choice: &'c Choice<'_>,
        nodes: &Nodes,
        crowd: &Crowd,
        avoided: Option<&NodeId>,
        lot: u64,
    ) -> &'c NodeId {
        let ranked = choice.ranked().iter().filter(|ranked| Some(&ranked.node) != avoided);
        let Some(best) = ranked.clone().next() else { return choice.best() };
        if matches!(self.preferences.ranking(), Ranking::Pack(_)) {
            return &best.node;
        }
        let instances = |ranked: &Ranked<'_>| crowd.get(&ranked.node).copied().unwrap_or(0);
        let as_good = || ranked.clone().filter(|ranked| is_as_good(best, ranked));
        let fewest = as_good().map(instances).min().unwrap_or(0);
        let mut emptiest = as_good().filter(|ranked| instances(ranked) == fewest);
        let first = emptiest.next().unwrap_or(best);
        let tasks = |ranked: &Ranked<'_>| nodes.node(&ranked.node).map_or(0, |node| node.room.tasks());
        let second = emptiest.next().filter(|second| {
            first.score.total() - second.score.total() <= NEAR_SCORE
                && tasks(second) <= tasks(first).saturating_add(NEAR_TASKS)
        });
        // The choice has used the lot as it is.
        let is_second = mixed(lot) % 2 == 1;
        &second.filter(|_| is_second).unwrap_or(first).node
    }

    /// Whether this worker takes one more instance now.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn check(&self, node: &Node) -> Result<(), Obstacle> {
        self.suits(node).map_err(Obstacle::Never)?;
        let full = |at| Obstacle::Full { workers: 1, fewest: at, most: at };
        self.full_at(node).map_or(Ok(()), |at| Err(full(at)))
    }

    /// Whether this worker would do if it had room.
    fn suits(&self, node: &Node) -> Result<(), NeverPlaceable> {
        let view = view(&node.report.node, node, &Crowd::new());
        choose(&self.requirements, &self.preferences, [view], 0).map(|_| ())
    }

    /// Whether a worker that would do has fewer tasks than when it was full.
    pub(crate) fn has_room_again(&self, nodes: &Nodes) -> bool {
        nodes.iter().any(|(_, node)| node.room.has_fewer(&self.class) && self.suits(node).is_ok())
    }

    /// With how many tasks a worker is full, if it is.
    fn full_at(&self, node: &Node) -> Option<u32> {
        node.room.full_at(&self.class)
    }

    /// The workers that lack nothing but room, if there are any: it is those that an instance waits for.
    pub(crate) fn full(&self, nodes: &Nodes) -> Option<Obstacle> {
        let full = nodes.iter().filter_map(|(_, node)| Some((node, self.full_at(node)?)));
        let caps = full.filter(|(node, _)| self.suits(node).is_ok()).map(|(_, at)| at);
        caps.fold(None, |known, at| {
            let (workers, fewest, most) = known.unwrap_or((0, at, at));
            Some((workers + 1, at.min(fewest), at.max(most)))
        })
        .map(|(workers, fewest, most)| Obstacle::Full { workers, fewest, most })
    }
}

fn view<'n>(name: &'n NodeId, node: &'n Node, crowd: &Crowd) -> WorkerView<'n> {
    WorkerView {
        classes: &node.report.classes,
        metrics: node.report.metrics,
        tasks: node.room.tasks(),
        tasks_of_job: crowd.get(name).copied().unwrap_or(0),
        ..WorkerView::new(name, &node.report.labels, node.status())
    }
}

/// Whether two workers differ only in how full they are: neither a spread nor an affinity tells them apart.
fn is_as_good(best: &Ranked<'_>, other: &Ranked<'_>) -> bool {
    let weight = |ranked: &Ranked<'_>| -> i32 {
        ranked.score.affinities().map(|affinity| i32::from(affinity.weight_percent)).sum()
    };
    best.score.crowds().map(|(_, tasks)| tasks).eq(other.score.crowds().map(|(_, tasks)| tasks))
        && weight(best) == weight(other)
}
