//! An exhaustive check of the rules, with stateright, in small clusters.
//!
//! The real rules make every decision. Raft is abstract: elections, imports and changes of voters are atomic,
//! whereas writes and merge commands reach one member at a time. Every write has its own key, so imports
//! never conflict. Storage errors and asymmetric partitions are not modelled. Groups have no epochs, as during an
//! upgrade; [`logs`] adds those.
//!
//! Faults have a budget, so every path ends in a *quiescent* state, in which all nodes are up and connected
//! and none has a step to take. Liveness is checked as an invariant of these states, and as a limit on the
//! number of steps that lead to them.

mod cluster;
mod logs;
mod properties;
mod scenarios;

use stateright::{Model, Property};

use self::cluster::{Bits, Cluster, Entry, Role, Voters, has, index_of};
use super::announcement::Announcement;
use super::group::{Group, GroupId};
use super::lifecycle::Step;
use super::voters::Change;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Crash,
    Wipe,
    Partition,
    /// A node's announcements are delayed, and so is the detection of its failure.
    Delay,
    /// The operator recovers or merges without waiting for the cluster to become quiescent.
    EarlyCommand,
}

/// A step that the nodes take on their own.
#[derive(Debug, Clone, PartialEq)]
enum SystemStep {
    Lifecycle(usize, Step),
    Change(usize, Change),
    Elect(usize),
    Replicate { leader: usize, node: usize },
    DeliverAnnouncement,
}

/// An operator's command.
#[derive(Debug, Clone, PartialEq)]
enum Command {
    Recover { source: usize, lost: Group },
    Merge { leader: usize, rival: GroupId },
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    System(SystemStep),
    /// A command in a quiescent state, which needs no budget.
    Repair(Command),
    EarlyCommand(Command),
    Write(usize),
    Crash(usize),
    Wipe(usize),
    Partition(Bits),
    Delay(usize),
    Restart(usize),
    Heal,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    cluster: Cluster,
    writes_left: u8,
    faults_left: u8,
    /// The number of foundings, joins and changes of voters since the last action of the environment.
    moves: u8,
    /// The number of repair commands since the last other action of the environment.
    repairs: u8,
}

struct Scenario {
    start: Cluster,
    writes: u8,
    faults: u8,
    kinds: &'static [Fault],
    /// The names of the `sometimes` properties that this scenario must reach, besides "convergence".
    reaches: &'static [&'static str],
}

fn system_steps(cluster: &Cluster, current: &[Announcement]) -> Vec<SystemStep> {
    let mut steps = Vec::from_iter(cluster.stale.is_some().then_some(SystemStep::DeliverAnnouncement));
    for node in cluster.each(!cluster.down) {
        let step = cluster.situation(node, current).next_step().filter(|step| match step {
            Step::Join { group, leader } => cluster.can_join(node, group, leader.as_ref().map(index_of)),
            _ => true,
        });
        steps.extend(step.map(|step| SystemStep::Lifecycle(node, step)));
        steps.extend(cluster.can_be_elected(node).then_some(SystemStep::Elect(node)));
    }
    for leader in cluster.each(cluster.leaders()) {
        let behind = cluster.each(cluster.peers(leader)).filter(|node| !cluster.is_in_sync(leader, *node));
        steps.extend(behind.map(|node| SystemStep::Replicate { leader, node }));
        steps.extend(
            cluster.roll(leader, current).next_change().map(|change| SystemStep::Change(leader, change)),
        );
    }
    steps
}

fn commands(cluster: &Cluster, current: &[Announcement]) -> Vec<Command> {
    let mut commands = Vec::new();
    for node in cluster.each(!cluster.down) {
        let situation = cluster.situation(node, current);
        if let Ok((source, lost)) = situation.recovery_source()
            && has(cluster.reachable(node), index_of(source))
        {
            commands.push(Command::Recover { source: index_of(source), lost: lost.clone() });
        }
        if cluster.nodes[node].role == Role::Leader && cluster.replica(node).unapplied.is_none() {
            let rivals = situation.rivals().into_iter();
            commands.extend(rivals.map(|(_, rival)| Command::Merge { leader: node, rival }));
        }
    }
    commands.dedup();
    commands
}

fn is_connected(cluster: &Cluster) -> bool {
    cluster.down == 0 && cluster.side == 0
}

impl State {
    fn take_step(&mut self, step: SystemStep) {
        let cluster = &mut self.cluster;
        self.moves += u8::from(matches!(
            step,
            SystemStep::Lifecycle(_, Step::Found | Step::Join { .. }) | SystemStep::Change(..)
        ));
        match step {
            SystemStep::Lifecycle(node, Step::Found) => {
                cluster.history.has_voter_seceded |= cluster.is_quorum_voter(node);
                cluster.found(node, None);
            }
            SystemStep::Lifecycle(node, Step::Detach) => cluster.detach(node),
            SystemStep::Lifecycle(node, Step::Join { group, leader }) => {
                cluster.join(node, group, leader.as_ref().map(index_of));
            }
            SystemStep::Change(leader, Change::EnterQuorumMode) => {
                cluster.commit_change(leader, |replica| replica.group.is_quorum = true);
            }
            SystemStep::Change(leader, Change::SetVoters(ids)) => {
                cluster.commit_change(leader, |replica| replica.voters = Voters::from_ids(&ids));
            }
            SystemStep::Elect(node) => cluster.elect(node),
            SystemStep::Replicate { leader, node } => {
                cluster.replicate(leader, node);
                cluster.commit_if_replicated(leader);
            }
            SystemStep::DeliverAnnouncement => cluster.stale = None,
            SystemStep::Lifecycle(..) | SystemStep::Change(..) => {
                panic!("the model has no cause for {step:?}")
            }
        }
    }

    fn run(&mut self, command: Command) {
        match command {
            Command::Recover { source, lost } => self.cluster.found(source, Some(&lost)),
            Command::Merge { leader, rival } => self.cluster.append(leader, Entry::Absorb(rival)),
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::System(_) => {}
            Action::Repair(_) => (self.moves, self.repairs) = (0, self.repairs + 1),
            _ => (self.moves, self.repairs) = (0, 0),
        }
        match action {
            Action::System(_) | Action::Repair(_) | Action::Restart(_) | Action::Heal => {}
            Action::Write(_) => self.writes_left -= 1,
            _ => self.faults_left -= 1,
        }
        let cluster = &mut self.cluster;
        match action {
            Action::System(step) => self.take_step(step),
            Action::Repair(command) | Action::EarlyCommand(command) => self.run(command),
            Action::Write(leader) => cluster.write(leader),
            Action::Crash(node) => {
                cluster.down |= 1 << node;
                if !has(cluster.durable, node) {
                    cluster.wipe(node);
                }
            }
            Action::Wipe(node) => cluster.wipe(node),
            Action::Partition(side) => cluster.side = side,
            Action::Delay(node) => cluster.stale = Some((node, cluster.announcement(node))),
            Action::Restart(node) => cluster.down &= !(1 << node),
            Action::Heal => cluster.side = 0,
        }
        self.cluster.settle();
    }
}

impl Scenario {
    fn add_faults(&self, cluster: &Cluster, current: &[Announcement], actions: &mut Vec<Action>) {
        let up = || cluster.each(!cluster.down);
        for kind in self.kinds {
            match kind {
                Fault::Crash => actions.extend(up().map(Action::Crash)),
                Fault::Wipe => {
                    actions.extend(up().filter(|node| current[*node].group.is_some()).map(Action::Wipe))
                }
                Fault::Partition => {
                    let sides = (1..1 << (cluster.nodes.len() - 1)).filter(|side| *side != cluster.side);
                    actions.extend(sides.map(Action::Partition));
                }
                Fault::Delay => actions.extend(up().filter(|_| cluster.stale.is_none()).map(Action::Delay)),
                Fault::EarlyCommand => {
                    actions.extend(commands(cluster, current).into_iter().map(Action::EarlyCommand));
                }
            }
        }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let cluster = self.start.clone();
        vec![State { cluster, writes_left: self.writes, faults_left: self.faults, moves: 0, repairs: 0 }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let cluster = &state.cluster;
        let current = cluster.announcements();
        let steps = system_steps(cluster, &current);
        if steps.is_empty() && is_connected(cluster) {
            actions.extend(commands(cluster, &current).into_iter().map(Action::Repair));
        }
        actions.extend(steps.into_iter().map(Action::System));
        actions.extend(cluster.each(cluster.down).map(Action::Restart));
        actions.extend((cluster.side != 0).then_some(Action::Heal));
        if state.writes_left > 0 {
            let idle =
                cluster.each(cluster.leaders()).filter(|node| cluster.replica(*node).unapplied.is_none());
            actions.extend(idle.map(Action::Write));
        }
        if state.faults_left > 0 {
            self.add_faults(cluster, &current, actions);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        next.act(action);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let witnesses = self.reaches.iter().chain(&["convergence"]).map(|name| properties::witness(name));
        properties::invariants().into_iter().chain(witnesses).collect()
    }
}
