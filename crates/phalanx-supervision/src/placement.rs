//! Chooses the worker for an instance. Workers with capacity are ranked by the job's preferences, and ties go
//! to the worker with the fewest instances of the job.
//!
//! Load reports lag task starts by seconds. Ranking by load alone would therefore send all instances to the
//! worker that was least loaded, which is desirable only with `Ranking::Pack`.

use std::cell::Cell;
use std::fmt;

use phalanx_base::sorted::SortedMap;
use phalanx_base::{NodeId, NodeStatus};
use phalanx_placement::{
    Choice, Class, NeverPlaceable, Preferences, Purpose, Ranked, Ranking, Requirements, WorkerView, choose,
};

use crate::backoff::mixed;
use crate::nodes::{Node, Nodes};
use crate::spec::JobSpec;

/// The number of top-ranked workers to consider for an instance. Of these, the worker with the fewest
/// instances is chosen.
const RANKED: usize = Preferences::RANKED_MAX;

/// Two workers count as equally good if their scores differ by at most this much. `NEAR_TASKS` is the
/// corresponding tolerance for their task counts.
const NEAR_SCORE: f64 = 0.03;
const NEAR_TASKS: u32 = 1;

/// A job's placement rules: which workers may run its instances, and which are preferred.
#[derive(Debug)]
pub(crate) struct PlacementRules {
    class: Class,
    requirements: Requirements,
    preferences: Preferences,
}

/// The number of a job's instances on each worker.
pub(crate) type InstanceCounts = SortedMap<NodeId, u32>;

/// The reason why an instance cannot be placed now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// No worker meets the requirements.
    Never(NeverPlaceable),
    /// All `workers` eligible workers are full, each with between `fewest` and `most` tasks.
    Full { workers: usize, fewest: u32, most: u32 },
    /// The eligible workers have refused a task, because they lack what the text says.
    Occupied(String),
}

impl Obstacle {
    /// Returns whether the obstacle may go away with time.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Never(never) => never.may_pass(),
            Self::Full { .. } | Self::Occupied(_) => true,
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Never(never) => never.fmt(f),
            Self::Occupied(wanted) => write!(f, "waiting for a worker with {wanted}"),
            Self::Full { workers, fewest, most } => {
                let be = if *workers == 1 { "worker is" } else { "workers are" };
                let between = if fewest == most { "of" } else { "to" };
                write!(f, "{workers} {be} full ({fewest} {between} {most} tasks)")
            }
        }
    }
}

impl PlacementRules {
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

    /// Returns whether the worker meets the job's lasting requirements: it has the class, the labels and
    /// the resources, and is not excluded.
    pub(crate) fn matches(&self, node: &Node) -> bool {
        self.may_stay_on(node)
            && self.requirements.selector.matches(&node.report.labels)
            && self.requirements.has_resources(&node.report.classes)
    }

    /// Describes the wait for a worker that accepts the job's needs and `tasks-max`, and has its ports.
    pub(crate) fn occupied(&self, lacks_ports: bool) -> Obstacle {
        let needs = self.requirements.needed();
        let needs = (!needs.is_empty()).then(|| format!("{needs} free"));
        let tasks = self.requirements.tasks_max.map(|max| match max {
            1 => "no running task (tasks-max)".to_owned(),
            _ => format!("fewer than {max} running tasks (tasks-max)"),
        });
        let ports = lacks_ports.then(|| "enough free ports (drivers.port-range)".to_owned());
        Obstacle::Occupied(needs.into_iter().chain(tasks).chain(ports).collect::<Vec<_>>().join(" and "))
    }

    /// Returns whether a running instance may stay on the worker. A required data object is ignored, because
    /// a running task keeps its pinned input even if the worker has dropped the object.
    pub(crate) fn may_stay_on(&self, node: &Node) -> bool {
        let report = &node.report;
        let mut label_clauses =
            self.requirements.selector.clauses().iter().filter(|clause| clause.object().is_none());
        report.classes.contains(&self.class)
            && self.requirements.knows_checks(&report.classes)
            && label_clauses.all(|clause| clause.matches(&report.labels))
            && !self.requirements.excluded.contains(&report.node)
    }

    /// Chooses the best of the `allowed` workers for another instance. The `avoided` worker is chosen only if
    /// there is no other.
    ///
    /// # Errors
    /// Returns the reason if no worker can take the instance.
    pub(crate) fn place(
        &self,
        nodes: &Nodes,
        counts: &InstanceCounts,
        avoided: Option<&NodeId>,
        seed: u64,
        allowed: &dyn Fn(&NodeId) -> bool,
    ) -> Result<NodeId, Obstacle> {
        let random = mixed(seed);
        let place = |is_full: &dyn Fn(&Node) -> bool| {
            let views = nodes.iter().map(|(name, node)| {
                let view = view(name, node, counts);
                // The tasks on a full worker still count towards the spread preferences.
                let status = if !allowed(name) || is_full(node) { NodeStatus::Standby } else { view.status };
                WorkerView { status, ..view }
            });
            let choice = choose(&self.requirements, &self.preferences, views, random)?;
            Ok(self.pick(&choice, nodes, counts, avoided, random).clone())
        };
        // A worker that has refused a task is retried only if no other worker has capacity.
        let may_try = Cell::new(false);
        let has_refused = |node: &Node| {
            let has_refused = node.capacity.has_refused(&self.class);
            may_try.set(may_try.get() || has_refused && self.full_at(node).is_none());
            has_refused
        };
        let placed = match place(&has_refused) {
            Err(_) if may_try.get() => place(&|node| self.full_at(node).is_some()),
            placed => placed,
        };
        placed.map_err(|never| self.full(nodes).unwrap_or(Obstacle::Never(never)))
    }

    /// Picks one of the two best workers among those with the fewest instances of the job. If the two are
    /// about equally good, picks at random. Without this randomness, control nodes that place different jobs
    /// based on the same load reports would all pick the same worker.
    fn pick<'c>(
        &self,
        choice: &'c Choice<'_>,
        nodes: &Nodes,
        counts: &InstanceCounts,
        avoided: Option<&NodeId>,
        random: u64,
    ) -> &'c NodeId {
        let ranked = choice.ranked().iter().filter(|ranked| Some(&ranked.node) != avoided);
        let Some(best) = ranked.clone().next() else { return choice.best() };
        if matches!(self.preferences.ranking(), Ranking::Pack(_)) {
            return &best.node;
        }
        let instances = |ranked: &Ranked<'_>| counts.get(&ranked.node).copied().unwrap_or(0);
        let as_good = || ranked.clone().filter(|ranked| is_as_good(best, ranked));
        let fewest = as_good().map(instances).min().unwrap_or(0);
        let mut emptiest = as_good().filter(|ranked| instances(ranked) == fewest);
        let first = emptiest.next().unwrap_or(best);
        let tasks = |ranked: &Ranked<'_>| nodes.node(&ranked.node).map_or(0, |node| node.capacity.tasks());
        let second = emptiest.next().filter(|second| {
            first.score.total() - second.score.total() <= NEAR_SCORE
                && tasks(second) <= tasks(first).saturating_add(NEAR_TASKS)
        });
        // `choose` has already used `random`, so derive a new value from it.
        let is_second = mixed(random) % 2 == 1;
        &second.filter(|_| is_second).unwrap_or(first).node
    }

    /// Checks whether the worker can take another instance now.
    ///
    /// # Errors
    /// Returns the reason if the worker is ineligible or full.
    pub(crate) fn check(&self, node: &Node) -> Result<(), Obstacle> {
        self.check_eligible(node).map_err(Obstacle::Never)?;
        let full = |at| Obstacle::Full { workers: 1, fewest: at, most: at };
        self.full_at(node).map_or(Ok(()), |at| Err(full(at)))
    }

    /// Checks whether the worker meets the requirements, ignoring its capacity.
    fn check_eligible(&self, node: &Node) -> Result<(), NeverPlaceable> {
        let view = view(&node.report.node, node, &InstanceCounts::new());
        choose(&self.requirements, &self.preferences, [view], 0).map(|_| ())
    }

    /// Returns whether an eligible worker that was full has capacity again, because it now runs fewer tasks
    /// than it did then.
    pub(crate) fn has_freed_capacity(&self, nodes: &Nodes) -> bool {
        nodes
            .iter()
            .any(|(_, node)| node.capacity.is_below_limit(&self.class) && self.check_eligible(node).is_ok())
    }

    /// If the worker is still considered full for this job's class, returns the number of tasks that it had
    /// when it refused one.
    fn full_at(&self, node: &Node) -> Option<u32> {
        node.capacity.full_at(&self.class)
    }

    /// Summarizes the eligible workers that are full, or returns `None` if there are none.
    pub(crate) fn full(&self, nodes: &Nodes) -> Option<Obstacle> {
        let full = nodes.iter().filter_map(|(_, node)| Some((node, self.full_at(node)?)));
        let caps = full.filter(|(node, _)| self.check_eligible(node).is_ok()).map(|(_, at)| at);
        caps.fold(None, |known, at| {
            let (workers, fewest, most) = known.unwrap_or((0, at, at));
            Some((workers + 1, at.min(fewest), at.max(most)))
        })
        .map(|(workers, fewest, most)| Obstacle::Full { workers, fewest, most })
    }
}

fn view<'n>(name: &'n NodeId, node: &'n Node, counts: &InstanceCounts) -> WorkerView<'n> {
    WorkerView {
        classes: &node.report.classes,
        metrics: node.report.metrics,
        tasks: node.capacity.tasks(),
        tasks_of_job: counts.get(name).copied().unwrap_or(0),
        ..WorkerView::new(name, &node.report.labels, node.status())
    }
}

/// Returns whether two workers match the job's spread and affinity preferences equally well, so that they
/// differ only in load.
fn is_as_good(best: &Ranked<'_>, other: &Ranked<'_>) -> bool {
    let weight = |ranked: &Ranked<'_>| -> i32 {
        ranked.score.affinities().map(|affinity| i32::from(affinity.weight_percent)).sum()
    };
    best.score.crowds().map(|(_, tasks)| tasks).eq(other.score.crowds().map(|(_, tasks)| tasks))
        && weight(best) == weight(other)
}
