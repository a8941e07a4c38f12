//! A model with logs and epochs, for graceful stops, reinstalled nodes, restored disks and strict groups.
//!
//! Logs make too many interleavings to try them all. By default, the nodes take their steps in a fixed order, any
//! possible candidate wins an election, and the environment acts when no step is left. A *preemption* takes
//! another step, or lets the environment act earlier. A search covers all runs within a [`Budget`] of writes,
//! faults and preemptions. Restarts, the end of a partition and repairs need no budget.
//!
//! Every group has epochs, and announcements arrive at once. Storage errors, log compaction, the comparison of
//! hashes and the wait for a learner's copy of a write are not modelled.

mod cluster;
mod disk;
mod properties;
mod raft;
mod scenarios;
mod view;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use stateright::{Model, Property};

use self::cluster::{Cluster, Command, SystemStep, node_of};
use self::disk::{Disk, Entry, digest};
use self::properties::{BREACHES, Mark};
use self::view::View;
use super::cluster::{Bits, has};
use crate::rules::group::RaftId;

/// Without a livelock, the nodes take no more consecutive steps than this, and need no more repairs, per node.
const STEPS_PER_NODE_MAX: usize = 40;
const REPAIRS_PER_NODE_MAX: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    Stop,
    Reinstall,
    /// A node is reinstalled without a data directory.
    Unmount,
    /// A disk returns to any of its earlier states.
    Restore,
    Partition,
    /// The operator runs a command without waiting for the cluster to become quiescent.
    EarlyCommand,
    Remove,
    MakeStrict,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    System(SystemStep),
    Repair(Command),
    /// The empty transaction of `doctor`. A leader that a restored voter keeps in office forks only when it commits.
    Probe(usize),
    Restart(usize),
    Heal,
    Write(usize),
    Crash(usize),
    Stop(usize),
    Reinstall(usize),
    Unmount(usize),
    Restore {
        node: usize,
        image: usize,
    },
    Partition(Bits),
    EarlyCommand(Command),
    Remove(usize, RaftId),
    MakeStrict(usize),
}

#[derive(Debug, Clone, Copy, Default, Hash)]
struct Budget {
    writes: u8,
    faults: u8,
    preemptions: u8,
}

#[derive(Debug, Clone, Default)]
struct State {
    cluster: Cluster,
    view: View,
    budget: Budget,
    /// The earlier states of each disk, while one can still be restored.
    images: Vec<Vec<Arc<Disk>>>,
    written: usize,
    /// The numbers of consecutive steps and repairs.
    steps: usize,
    repairs: usize,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // The count keeps a cycle of steps from looking like a known state.
        let steps = self.steps * usize::from(!self.view.steps.is_empty());
        (&self.cluster, self.budget, &self.images, steps, self.repairs).hash(hasher);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        digest(self) == digest(other)
    }
}

impl State {
    fn has(&self, mark: Mark) -> bool {
        self.cluster.ledger.marks & 1 << mark as u8 != 0
    }

    fn is_preemption(&self, action: &Action) -> bool {
        match (action, self.view.steps.first()) {
            (_, None) | (Action::System(SystemStep::Elect(_)), _) => false,
            (Action::System(step), Some(first)) => step != first,
            _ => true,
        }
    }

    fn act(&mut self, action: Action) {
        (self.steps, self.repairs) = match action {
            Action::System(_) => (self.steps + 1, self.repairs),
            Action::Repair(_) | Action::Probe(_) => (0, self.repairs + 1),
            _ => (0, 0),
        };
        let cluster = &mut self.cluster;
        cluster.ledger.marks = 0;
        match action {
            Action::System(step) => cluster.take_step(step),
            Action::Repair(command) | Action::EarlyCommand(command) => cluster.run(command),
            Action::Probe(leader) => cluster.append(leader, Entry::Import { keys: 0, revision: 0 }),
            Action::Restart(node) => cluster.down &= !(1 << node),
            Action::Heal => cluster.side = 0,
            Action::Write(leader) => {
                cluster.append(leader, Entry::Write(self.written));
                self.written += 1;
            }
            Action::Crash(node) => cluster.crash(node),
            Action::Stop(node) => cluster.stopping |= 1 << node,
            Action::Reinstall(node) => cluster.replace_disk(node, Arc::default()),
            Action::Unmount(node) => {
                cluster.replace_disk(node, Arc::default());
                cluster.durable &= !(1 << node);
            }
            Action::Restore { node, image } => cluster.replace_disk(node, self.images[node][image].clone()),
            Action::Partition(side) => cluster.side = side,
            Action::Remove(leader, id) => cluster.append(leader, Entry::RemoveVoter(id)),
            Action::MakeStrict(leader) => cluster.append(leader, Entry::MakeStrict),
        }
        for (images, node) in self.images.iter_mut().zip(&cluster.nodes) {
            if node.disk.joined.is_some()
                && images.last().is_none_or(|last| digest(last) != digest(&node.disk))
            {
                images.push(node.disk.clone());
            }
        }
        self.view = cluster.view();
        cluster.audit(&self.view);
        let count = cluster.nodes.len();
        let is_endless =
            self.steps > STEPS_PER_NODE_MAX * count || self.repairs > REPAIRS_PER_NODE_MAX * count;
        cluster.mark(Mark::Livelock, is_endless);
    }

    fn faults(&self, kind: Fault) -> Vec<Action> {
        let Self { cluster, view, .. } = self;
        let disks = cluster.each(cluster.durable);
        let leaders = cluster.each(view.serving).map(|leader| (leader, &cluster.disk(leader).last().machine));
        match kind {
            Fault::Crash => cluster.each(!cluster.down).map(Action::Crash).collect(),
            Fault::Stop => cluster.each(!cluster.down & !cluster.stopping).map(Action::Stop).collect(),
            Fault::Reinstall => disks.map(Action::Reinstall).collect(),
            Fault::Unmount => {
                disks.filter(|_| cluster.durable.count_ones() > 1).map(Action::Unmount).collect()
            }
            Fault::Restore => disks
                .flat_map(|node| {
                    (0..self.images[node].len()).map(move |image| Action::Restore { node, image })
                })
                .collect(),
            Fault::Partition => {
                let sides = 1..1 << (cluster.nodes.len() - 1);
                sides.filter(|side| *side != cluster.side).map(Action::Partition).collect()
            }
            Fault::EarlyCommand => view.commands.iter().cloned().map(Action::EarlyCommand).collect(),
            Fault::Remove => leaders
                .filter(|(_, it)| it.history.is_strict)
                .flat_map(|(leader, it)| it.voters[0].iter().map(move |id| (leader, *id)))
                .filter(|(_, id)| has(cluster.down, node_of(*id)))
                .map(|(leader, id)| Action::Remove(leader, id))
                .collect(),
            Fault::MakeStrict => leaders
                .filter(|(leader, it)| !it.history.is_strict && has(cluster.durable, *leader))
                .filter(|_| self.has(Mark::Convergence))
                .map(|(leader, _)| Action::MakeStrict(leader))
                .collect(),
        }
    }
}

struct Scenario {
    start: State,
    kinds: &'static [Fault],
    /// The situations that this scenario must reach, besides convergence.
    reaches: &'static [Mark],
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.start.clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let State { cluster, view, budget, .. } = state;
        actions.extend(view.steps.iter().cloned().map(Action::System));
        if budget.preemptions == 0 && !view.steps.is_empty() {
            return actions.retain(|action| !state.is_preemption(action));
        }
        if cluster.is_quiescent(view) {
            actions.extend(view.commands.iter().cloned().map(Action::Repair));
            if actions.is_empty() && !state.has(Mark::Convergence) {
                actions.extend(cluster.each(view.serving).map(Action::Probe));
            }
        }
        actions.extend(cluster.each(cluster.down).map(Action::Restart));
        actions.extend((cluster.side != 0).then_some(Action::Heal));
        actions.extend(cluster.each(view.serving).filter(|_| budget.writes > 0).map(Action::Write));
        actions.extend(self.kinds.iter().filter(|_| budget.faults > 0).flat_map(|kind| state.faults(*kind)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        next.budget.preemptions -= u8::from(state.is_preemption(&action));
        match action {
            Action::System(_) | Action::Repair(_) | Action::Probe(_) | Action::Restart(_) | Action::Heal => {}
            Action::Write(_) => next.budget.writes -= 1,
            _ => next.budget.faults -= 1,
        }
        next.act(action);
        if next.budget.faults == 0 || !self.kinds.contains(&Fault::Restore) {
            next.images.clear();
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        BREACHES.iter().chain(self.reaches).chain(&[Mark::Convergence]).map(|mark| mark.property()).collect()
    }
}
