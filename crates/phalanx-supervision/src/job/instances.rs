//! The instances of a job, divided into *active* ones, which a reconciliation pass examines, and *parked* ones,
//! which it skips.
//!
//! A parked instance cannot be changed, so the indexes and counts of the parked instances are always exact. An
//! instance becomes active again when it is borrowed mutably, when its timer expires, or when one of its workers
//! or the job changes. [`parking`](crate::reconcile::parking) decides which instances may be parked.

use std::time::Instant;

use phalanx_base::NodeId;
use phalanx_base::sorted::{SortedMap, SortedSet};

use crate::instance::Instance;
use crate::job_state::Tally;
use crate::name::InstanceName;
use crate::placement::InstanceCounts;
use crate::spec::JobSpec;

/// The condition for which a parked instance waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Its turn to be placed on a worker.
    Placement,
    /// The end of its restart backoff.
    Backoff,
    /// Its turn in the rolling update.
    Update,
    /// News from a worker, or a timer.
    Input,
}

#[derive(Debug)]
struct Parked {
    instance: Box<Instance>,
    wait: Wait,
    tally: Tally,
}

/// The parked instances and their indexes.
#[derive(Debug, Default)]
struct ParkedSet {
    by_name: SortedMap<InstanceName, Parked>,
    by_wait: [SortedSet<InstanceName>; 4],
    by_worker: SortedMap<NodeId, SortedSet<InstanceName>>,
    timers: SortedSet<(Instant, InstanceName)>,
    live: InstanceCounts,
    tally: Tally,
}

impl ParkedSet {
    fn insert(&mut self, name: InstanceName, parked: Parked) {
        let instance = &parked.instance;
        self.by_wait[parked.wait as usize].insert(name.clone());
        for worker in workers(instance) {
            self.by_worker.entry(worker.clone()).or_default().insert(name.clone());
        }
        self.timers.extend(instance.visit.wake_at.map(|at| (at, name.clone())));
        if let Some(worker) = live_worker(instance) {
            *self.live.entry(worker.clone()).or_default() += 1;
        }
        self.tally.add(&parked.tally);
        self.by_name.insert(name, parked);
    }

    fn remove(&mut self, name: &InstanceName) -> Option<Box<Instance>> {
        let Parked { instance, wait, tally } = self.by_name.remove(name)?;
        self.by_wait[wait as usize].remove(name);
        for worker in workers(&instance) {
            if let Some(names) = self.by_worker.get_mut(worker)
                && names.remove(name)
                && names.is_empty()
            {
                self.by_worker.remove(worker);
            }
        }
        if let Some(at) = instance.visit.wake_at {
            self.timers.remove(&(at, name.clone()));
        }
        if let Some(worker) = live_worker(&instance) {
            match self.live.get_mut(worker) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.live.remove(worker),
            }
        }
        self.tally.subtract(&tally);
        Some(instance)
    }
}

/// Returns the workers whose state matters to an instance, possibly with repetitions.
fn workers(instance: &Instance) -> impl Iterator<Item = &NodeId> {
    let own = match &instance.record.instance {
        InstanceName::Node(node) => Some(node),
        InstanceName::Index(_) => None,
    };
    let lost = instance.record.ended.iter().filter(|ended| ended.may_run);
    own.into_iter().chain(instance.node()).chain(lost.filter_map(|ended| ended.node.as_ref()))
}

fn live_worker(instance: &Instance) -> Option<&NodeId> {
    instance.node().filter(|_| instance.state().is_live())
}

/// The instances of one job.
#[derive(Debug, Default)]
pub(crate) struct Instances {
    active: SortedMap<InstanceName, Box<Instance>>,
    parked: ParkedSet,
}

impl Instances {
    pub(crate) fn len(&self) -> usize {
        self.active.len() + self.parked.by_name.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn get(&self, name: &InstanceName) -> Option<&Instance> {
        let parked = || self.parked.by_name.get(name).map(|parked| &parked.instance);
        self.active.get(name).or_else(parked).map(Box::as_ref)
    }

    /// Activates an instance and returns it.
    pub(crate) fn get_mut(&mut self, name: &InstanceName) -> Option<&mut Instance> {
        self.activate(name);
        self.active.get_mut(name).map(Box::as_mut)
    }

    pub(crate) fn insert(&mut self, name: InstanceName, instance: Instance) {
        self.parked.remove(&name);
        self.active.insert(name, Box::new(instance));
    }

    pub(crate) fn remove(&mut self, name: &InstanceName) {
        self.parked.remove(name);
        self.active.remove(name);
    }

    /// Returns the active and the parked instances, ordered by name.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Instance> {
        let mut active = self.active().peekable();
        let mut parked = self.parked.by_name.values().map(|parked| parked.instance.as_ref()).peekable();
        std::iter::from_fn(move || match (active.peek(), parked.peek()) {
            (Some(one), Some(other)) if other.record.instance < one.record.instance => parked.next(),
            _ => active.next().or_else(|| parked.next()),
        })
    }

    /// Returns the active instances, ordered by name.
    pub(crate) fn active(&self) -> impl DoubleEndedIterator<Item = &Instance> {
        self.active.values().map(Box::as_ref)
    }

    pub(crate) fn active_mut(&mut self) -> impl Iterator<Item = &mut Instance> {
        self.active.values_mut().map(Box::as_mut)
    }

    /// Returns the instances whose current attempt is on `worker`.
    pub(crate) fn on<'a>(&'a self, worker: &'a NodeId) -> impl Iterator<Item = &'a Instance> {
        let parked = self.parked.by_worker.get(worker).into_iter().flatten();
        let candidates = self.active().chain(parked.filter_map(|name| self.get(name)));
        candidates.filter(move |instance| instance.node() == Some(worker))
    }

    /// Returns the number of live attempts on each worker.
    pub(crate) fn live_counts(&self) -> InstanceCounts {
        let mut counts = self.parked.live.clone();
        for worker in self.active().filter_map(live_worker) {
            *counts.entry(worker.clone()).or_default() += 1;
        }
        counts
    }

    /// Counts the conditions of all instances.
    pub(crate) fn tally(&self, spec: &JobSpec) -> Tally {
        let mut tally = Tally::of(spec, self.active().map(|instance| &instance.record));
        tally.add(&self.parked.tally);
        tally
    }

    /// Returns the number of parked instances that wait for `wait`.
    pub(crate) fn waiting_for(&self, wait: Wait) -> usize {
        self.parked.by_wait[wait as usize].len()
    }

    /// Returns the earliest timer of any parked instance.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.parked.timers.first().map(|(at, _)| *at)
    }

    /// Parks an instance. It must be activated before `spec` changes.
    pub(crate) fn park(&mut self, name: &InstanceName, wait: Wait, spec: &JobSpec) {
        if let Some((name, mut instance)) = self.active.remove_entry(name) {
            instance.visit.revision = None;
            let tally = Tally::of(spec, [&instance.record]);
            self.parked.insert(name, Parked { instance, wait, tally });
        }
    }

    fn activate(&mut self, name: &InstanceName) {
        if let Some(instance) = self.parked.remove(name) {
            self.active.insert(name.clone(), instance);
        }
    }

    pub(crate) fn activate_all(&mut self) {
        let parked = std::mem::take(&mut self.parked).by_name;
        self.active.extend(parked.into_iter().map(|(name, parked)| (name, parked.instance)));
    }

    /// Activates the instances that run, may run or must run on `worker`. Returns whether any was parked.
    pub(crate) fn activate_on(&mut self, worker: &NodeId) -> bool {
        let names = self.parked.by_worker.remove(worker);
        names.iter().flatten().for_each(|name| self.activate(name));
        names.is_some()
    }

    /// Activates the first `count` instances that wait for `wait`.
    pub(crate) fn activate_first(&mut self, wait: Wait, count: usize) {
        let names: Vec<_> = self.parked.by_wait[wait as usize].iter().take(count).cloned().collect();
        names.iter().for_each(|name| self.activate(name));
    }

    /// Activates the instances whose timers have expired.
    pub(crate) fn activate_due(&mut self, now: Instant) {
        while let Some((_, name)) = self.parked.timers.first().filter(|(at, _)| *at <= now).cloned() {
            self.activate(&name);
        }
    }
}
