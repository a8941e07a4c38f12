//! The nodes, and the effects of their steps and of the environment's events.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::disk::{Disk, Entry};
use super::properties::{Ledger, Mark};
use crate::rules::group::{Group, GroupId, RaftId};
use crate::rules::handover::Handover;
use crate::rules::lifecycle::Step;
use crate::rules::model::cluster::{Bits, REVISION_JUMP, has, index_of};
use crate::rules::voters::Change;

/// The distance between the Raft IDs of one node. The last digit of an ID is the node's index.
const ID_STEP: RaftId = 10;

pub(super) fn node_of(id: RaftId) -> usize {
    (id % ID_STEP) as usize
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Node {
    pub(super) disk: Arc<Disk>,
    /// On a leader, the last index that each member has acknowledged.
    pub(super) matched: Option<BTreeMap<RaftId, usize>>,
    pub(super) restores: u64,
    ids: u64,
}

/// A step that the nodes take on their own.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum SystemStep {
    Elect(usize),
    Lifecycle(usize, Step),
    Replicate(usize, usize),
    Change(usize, Change),
    /// The end of a graceful stop.
    Exit(usize),
}

/// An operator's command that restores writes.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Command {
    Create(usize),
    Recover(usize, Group),
    Decide { leader: usize, rivals: Vec<GroupId>, is_merge: bool },
}

#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    /// Whether the nodes have the key `strict-state`.
    pub(super) is_strict: bool,
    pub(super) durable: Bits,
    pub(super) down: Bits,
    pub(super) stopping: Bits,
    /// The nodes on one side of the network partition, or 0 without one.
    pub(super) side: Bits,
    pub(super) clock: u64,
    pub(super) ledger: Ledger,
}

impl Cluster {
    pub(super) fn all(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    pub(super) fn each(&self, set: Bits) -> impl Iterator<Item = usize> + use<> {
        self.all().filter(move |node| has(set, *node))
    }

    pub(super) fn select(&self, filter: impl Fn(usize) -> bool) -> Bits {
        self.all().filter(|node| filter(*node)).map(|node| 1 << node).sum()
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        !has(self.down, from) && !has(self.down, to) && has(self.side, from) == has(self.side, to)
    }

    pub(super) fn disk(&self, node: usize) -> &Disk {
        &self.nodes[node].disk
    }

    pub(super) fn disk_mut(&mut self, node: usize) -> &mut Disk {
        Arc::make_mut(&mut self.nodes[node].disk)
    }

    pub(super) fn stop_raft(&mut self, node: usize) -> &mut Disk {
        self.nodes[node].matched = None;
        self.disk_mut(node)
    }

    fn draw_id(&mut self, node: usize) -> RaftId {
        self.nodes[node].ids += 1;
        self.nodes[node].ids * ID_STEP + node as RaftId
    }

    pub(super) fn take_step(&mut self, step: SystemStep) {
        self.record_step(&step);
        match step {
            SystemStep::Elect(node) => self.elect(node),
            SystemStep::Replicate(leader, node) => self.replicate(leader, node),
            SystemStep::Lifecycle(node, Step::Found) => self.found(node, None, false),
            SystemStep::Lifecycle(node, Step::Detach) => self.stop_raft(node).detach(),
            SystemStep::Lifecycle(node, Step::Secede(branch)) => self.stop_raft(node).secede(branch),
            SystemStep::Lifecycle(node, Step::Join { group, leader }) => {
                if leader.is_none_or(|leader| self.hand_over(node, &group, index_of(&leader))) {
                    let id = self.draw_id(node);
                    self.disk_mut(node).join(group, id);
                }
            }
            SystemStep::Change(leader, Change::EnterQuorumMode) => {
                self.append(leader, Entry::EnterQuorumMode)
            }
            SystemStep::Change(leader, Change::SetVoters(new)) => {
                let old = &self.disk(leader).last().machine.voters;
                let voters =
                    if old.contains(&new) { vec![new] } else { vec![old[old.len() - 1].clone(), new] };
                self.append(leader, Entry::Members(voters));
            }
            SystemStep::Change(leader, Change::TransferLeadership(to)) => {
                self.stop_raft(leader);
                self.elect(node_of(to));
            }
            SystemStep::Exit(node) => {
                self.disk_mut(node).synced = self.disk(node).applied;
                self.crash(node);
            }
            SystemStep::Lifecycle(..) | SystemStep::Change(..) => {
                panic!("the model has no cause for {step:?}")
            }
        }
    }

    pub(super) fn run(&mut self, command: Command) {
        self.record_command(&command);
        match command {
            Command::Create(node) => self.found(node, None, true),
            Command::Recover(node, lost) => self.found(node, Some(&lost).filter(|lost| lost.is_quorum), true),
            Command::Decide { leader, rivals, is_merge } => {
                self.clock += 1;
                self.append(leader, Entry::Decide { rivals, is_merge, time: self.clock });
            }
        }
    }

    fn found(&mut self, node: usize, lost: Option<&Group>, is_ordered: bool) {
        self.clock += 1;
        let (ids, is_empty) = ((self.clock, self.draw_id(node)), self.disk(node).replica().is_none());
        let is_strict = (is_empty && self.is_strict) || lost.is_some_and(|lost| lost.is_strict);
        self.stop_raft(node).found(ids, lost, is_strict, is_ordered);
        self.elect(node);
    }

    /// Imports or saves a detached replica. Returns whether the node may join.
    fn hand_over(&mut self, node: usize, winner: &Group, leader: usize) -> bool {
        let Some(own) = self.disk(node).detached.clone() else { return true };
        let theirs = &self.disk(leader).replica().unwrap().history;
        let keys = match Handover::plan((&own.group, &own.history), own.revision, (winner, theirs)) {
            Handover::Nothing => return true,
            Handover::Import { shared_revision, is_fork } => {
                self.mark(Mark::FalseFork, is_fork && self.nodes.iter().all(|node| node.restores == 0));
                own.changed_after(shared_revision)
            }
            Handover::Discard => {
                self.ledger.saved |= own.writes() & !self.disk(leader).replica().unwrap().writes();
                0
            }
        };
        self.mark(Mark::Import, keys & !self.disk(leader).writes() != 0);
        self.commit(leader, Entry::Import { keys, revision: own.revision.max(self.clock * REVISION_JUMP) })
    }

    pub(super) fn crash(&mut self, node: usize) {
        self.down |= 1 << node;
        self.stopping &= !(1 << node);
        if !has(self.durable, node) {
            return self.replace_disk(node, Arc::default());
        }
        let disk = self.stop_raft(node);
        let before = disk.replica().map_or(0, |replica| replica.writes());
        disk.applied = disk.synced;
        let forgotten = before & !disk.replica().map_or(0, |replica| replica.writes());
        self.ledger.known[node] &= !forgotten;
    }

    /// Gives a node an empty or an earlier disk. A running node restarts.
    pub(super) fn replace_disk(&mut self, node: usize, disk: Arc<Disk>) {
        let is_restore = disk.joined.is_some();
        self.stopping &= !(1 << node);
        let own = &mut self.nodes[node];
        (own.disk, own.matched, own.restores) = (disk, None, own.restores + u64::from(is_restore));
        self.record_loss(node, is_restore);
    }
}
