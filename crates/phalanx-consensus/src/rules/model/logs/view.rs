//! The inputs of the rules, as `driver` collects them, and the decisions that follow.

use std::collections::BTreeSet;

use super::cluster::{Cluster, Command, SystemStep, node_of};
use crate::rules::anchor::Lineage;
use crate::rules::announcement::{Announcement, Extra, Standing};
use crate::rules::fork::Fork;
use crate::rules::group::{Group, RaftId};
use crate::rules::lifecycle::Situation;
use crate::rules::model::cluster::{Bits, NAMES, has};
use crate::rules::voters::{Candidate, Change, Condition, Roll};

/// The decisions of the rules in one state.
#[derive(Debug, Clone, Default)]
pub(super) struct View {
    /// The possible steps, in the default order.
    pub(super) steps: Vec<SystemStep>,
    pub(super) commands: Vec<Command>,
    pub(super) leading: Bits,
    /// The leaders that accept writes.
    pub(super) serving: Bits,
    /// For each running node, the peers whose logs it believes to have diverged from its own.
    pub(super) forks: [Bits; 5],
}

impl Cluster {
    pub(super) fn view(&self) -> View {
        let leading = self.select(|node| self.is_leading(node));
        let all: Vec<_> = self.all().map(|node| self.announcement(node, leading)).collect();
        let (mut view, up) = (View { leading, ..View::default() }, || self.each(!self.down));
        view.steps.extend(up().filter(|node| self.electors(*node).is_some()).map(SystemStep::Elect));
        let mut appends = Vec::new();
        for leader in up().filter(|node| self.nodes[*node].matched.is_some()) {
            let behind = up().filter(|node| self.can_replicate(leader, *node));
            appends.extend(behind.map(|node| SystemStep::Replicate(leader, node)));
        }
        let is_election_overdue = view.steps.is_empty() && appends.is_empty();
        for node in up() {
            let situation = Situation { is_election_overdue, ..self.situation(node, &all) };
            view.forks[node] =
                situation.forks.iter().map(|(_, it, _)| 1 << node_of(it.raft_id.unwrap())).sum();
            // The driver takes its step before it publishes a route for requests.
            match situation.next_step() {
                Some(step) => view.steps.push(SystemStep::Lifecycle(node, step)),
                None if has(leading, node) && situation.obstacle().is_none() => view.serving |= 1 << node,
                None => {}
            }
            view.commands.extend(commands(node, &situation));
        }
        view.steps.extend(appends);
        for leader in self.each(leading) {
            let change = self.next_change(leader, &all, view.forks[leader]);
            view.steps.extend(change.map(|change| SystemStep::Change(leader, change)));
        }
        view.steps.extend(self.each(self.stopping).map(SystemStep::Exit));
        view
    }

    fn announcement(&self, node: usize, leading: Bits) -> Announcement {
        let disk = self.disk(node);
        let standing = match self.each(leading).find(|leader| self.follows(*leader, node)) {
            _ if has(leading, node) => Standing::Leading,
            Some(_) => Standing::Following,
            None => {
                Standing::Leaderless { position: disk.end().max(disk.position), is_voter: disk.is_voter() }
            }
        };
        let blank = Announcement::blank(String::new(), has(self.durable, node), self.is_strict);
        Announcement {
            group: disk.current().map(|replica| &replica.group).or(disk.joined.as_ref()).cloned(),
            raft_id: disk.raft_id,
            standing,
            is_stopping: has(self.stopping, node),
            wants_group: disk.joined.is_none(),
            extra: Extra {
                cap: None,
                history: disk.current().map(|replica| replica.history.clone()).unwrap_or_default(),
                applied: disk.applied_index(),
                is_sole_voter: disk.is_sole_voter(),
                ..blank.extra
            },
            ..blank
        }
    }

    fn situation<'a>(&self, me: usize, all: &'a [Announcement]) -> Situation<'a> {
        let mut situation = Situation {
            me: &NAMES[me],
            nodes: [(&NAMES[me], &all[me])].into(),
            forks: Vec::new(),
            expected_nodes: 0,
            is_complete: true,
            has_state: self.disk(me).replica().is_some(),
            may_form: true,
            is_election_overdue: true,
        };
        let digest = |node| self.disk(node).log.get(self.disk(node).applied).map(|record| record.digest);
        for node in self.all().filter(|node| *node != me && self.reaches(me, *node)) {
            // Comparing equal replicas would take most of the search's time.
            match (digest(me) != digest(node)).then(|| Fork::between(&all[me], &all[node])).flatten() {
                Some(fork) => situation.forks.push((&NAMES[node], &all[node], fork)),
                None => drop(situation.nodes.insert(&NAMES[node], &all[node])),
            }
        }
        situation
    }

    /// Returns a leader's next change. Unreachable voters are gone at once, and such learners are left out.
    fn next_change(&self, leader: usize, all: &[Announcement], forks: Bits) -> Option<Change> {
        let disk = self.disk(leader);
        let replica = disk.replica().filter(|_| disk.applied == disk.log.len() - 1)?;
        let voters = replica.voters.last()?;
        let candidate = |id: RaftId| {
            let (node, has_state) = (node_of(id), self.matched(leader, id).is_some());
            let is_live = self.reaches(leader, node);
            let condition = match () {
                () if replica.history.removed.contains(&id) => Condition::Removed,
                () if !is_live || has(forks, node) || !self.is_current(id) => Condition::Gone,
                () if all[node].is_stopping => Condition::Stopping,
                () if has_state => Condition::Ready,
                () => Condition::Behind,
            };
            let knows_quorum = has_state && all[node].group.as_ref().is_some_and(|group| group.is_quorum);
            let (is_voter, is_durable) = (voters.contains(&id), all[node].is_durable);
            Candidate { id, zone: "", generation: 0, is_durable, is_voter, knows_quorum, condition }
        };
        let joined =
            all.iter().filter(|node| node.group_id() == disk.group_id()).filter_map(|node| node.raft_id);
        let ids: BTreeSet<_> = joined.chain(voters.iter().copied()).collect();
        let members =
            ids.into_iter().map(candidate).filter(|it| it.is_voter || it.condition != Condition::Gone);
        let roll = Roll {
            leader: disk.raft_id?,
            is_quorum: replica.group.is_quorum,
            is_strict: replica.history.is_strict,
            is_joint: replica.voters.len() > 1,
            members: members.collect(),
        };
        roll.next_change()
    }

    pub(super) fn lineage(&self, node: usize, leading: Bits) -> Lineage {
        let history = |node| self.disk(node).replica().map(|it| it.history.clone()).unwrap_or_default();
        let leader = self.each(leading).find(|leader| self.follows(*leader, node));
        Lineage {
            own: history(node),
            leader: leader.or(self.disk(node).is_sole_voter().then_some(node)).map(history),
        }
    }
}

/// Returns the commands that would take effect on a node.
fn commands(node: usize, situation: &Situation<'_>) -> Vec<Command> {
    match situation.nodes[situation.me].standing {
        Standing::Following => Vec::new(),
        Standing::Leading => {
            let rivals: Vec<_> = situation.rivals().into_iter().map(|(_, rival)| rival).collect();
            let decide = |is_merge| Command::Decide { leader: node, rivals: rivals.clone(), is_merge };
            if rivals.is_empty() { Vec::new() } else { vec![decide(false), decide(true)] }
        }
        Standing::Leaderless { .. } => match situation.recovery_source() {
            Ok((source, lost)) if source == situation.me => {
                let id = situation.forks.first().map_or(lost.id, |(.., fork)| fork.own);
                vec![Command::Recover(node, Group { id, ..lost.clone() })]
            }
            _ => Vec::from_iter(situation.check_creation().map(|()| Command::Create(node))),
        },
    }
}
