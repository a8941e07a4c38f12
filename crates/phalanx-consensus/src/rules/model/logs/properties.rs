//! The properties of the model. Each is a [`Mark`] that a state either has or lacks.

use std::collections::BTreeMap;

use stateright::Property;

use super::cluster::{Cluster, Command, Node, SystemStep, node_of};
use super::disk::{Machine, digest};
use super::view::View;
use super::{Scenario, State};
use crate::rules::anchor::{Anchor, Verdict};
use crate::rules::lifecycle::Step;
use crate::rules::model::cluster::{Bits, has};
use crate::rules::voters::Change;

macro_rules! marks {
    (never { $($breach:ident: $invariant:literal,)* } sometimes { $($witness:ident: $name:literal,)* }) => {
        #[derive(Debug, Clone, Copy)]
        pub(super) enum Mark { $($breach,)* $($witness,)* }

        pub(super) const BREACHES: &[Mark] = &[$(Mark::$breach),*];

        impl Mark {
            pub(super) fn property(self) -> Property<Scenario> {
                match self {
                    $(Self::$breach => Property::always($invariant, |_, it: &State| !it.has(Self::$breach)),)*
                    $(Self::$witness => Property::sometimes($name, |_, it: &State| it.has(Self::$witness)),)*
                }
            }
        }
    };
}

marks! {
    never {
        LostWrite: "within the guarantee, a leader that serves has every acknowledged write",
        Outage: "within the guarantee, writes resume without a command",
        SilentLoss: "a write that a surviving disk has applied is kept, imported or saved",
        Rollback: "one restored disk makes no node discard such a write without an operator's decision",
        MixedLog: "a member that accepts an append has the leader's entries",
        MissedFork: "connected replicas that have committed different entries see a fork",
        FalseFork: "no other replicas see a fork, and only a restored disk causes one",
        LastingFork: "unless a side is strict, a fork between a sole voter and a leader ends by itself",
        Deadlock: "a quiescent cluster accepts writes, or a command applies",
        Livelock: "the nodes' steps and the operator's repairs end in convergence",
        LoneFounder: "without a command, only three empty durable nodes found a strict group",
        EarlyWrite: "such a group accepts no write until three nodes vote",
        VolatileWrite: "an in-memory leader of a strict group accepts no write",
        Shrinkage: "a strict group reduces its voters only for a removal",
        Desertion: "a node leaves a strict history only after an operator's decision",
        ContestedWrite: "a strict side with a rival needs three voters to accept writes",
        MisledWorker: "without a decision, a worker refuses a leader that lacks its epoch",
        StrandedWorker: "a worker follows the history that has its epoch, or that the operator chose last",
    }
    sometimes {
        Convergence: "all nodes are in sync with a leader that accepts writes",
        SurvivedLoss: "the guarantee covers a write while a disk is lost",
        SurvivedRestore: "the guarantee covers a write while a disk is restored",
        ForgottenWrite: "beyond the guarantee, a leader lacks an acknowledged write",
        Shutdown: "all nodes are down",
        Transfer: "a leader hands over",
        Takeover: "a learner takes over",
        Removal: "a removal reduces the voters",
        RevertedLog: "a leader finds that a member has lost entries",
        RepeatedPosition: "a member has a different entry at a position of the leader's log",
        Fork: "forked replicas meet",
        QuorumFork: "both sides of a fork have three voters",
        Secession: "a forked replica gives way",
        Import: "a write is imported",
        Discard: "a write is saved and discarded",
        Creation: "the operator creates a group",
        Recovery: "the operator recovers a group",
        Refusal: "a worker refuses a leader",
        Reassignment: "a worker follows the operator to a history that lacks its epoch",
    }
}

/// Facts that only the properties read.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Ledger {
    pub(super) marks: u64,
    committed: Bits,
    /// The writes that a strict group has committed with at least three voters.
    guaranteed: Bits,
    /// The committed writes that each disk has applied.
    pub(super) known: [Bits; 5],
    /// The writes that were reported as discarded.
    pub(super) saved: Bits,
    /// The writes of nodes that were waiting for a snapshot when a disk was restored.
    entrusted: Bits,
    /// The writes that a member did not know to be committed when a leader repeated their positions.
    pub(super) unconfirmed: Bits,
    /// The nodes whose disks were lost or restored since the cluster last converged, and the restored ones.
    damaged: Bits,
    restored: Bits,
    /// Whether an event has occurred that the guarantee excludes.
    is_void: bool,
    has_command: bool,
    has_had_three_voters: bool,
    /// The times of the last decision, and of the last restore.
    decided: u64,
    restored_at: u64,
    /// Every anchor that a worker could have after visiting the nodes in some order, by its hash, with the ID of
    /// the epoch that it should stand for.
    workers: BTreeMap<u64, (Anchor, u64)>,
}

/// The checks of single steps and events.
impl Cluster {
    pub(super) fn mark(&mut self, mark: Mark, holds: bool) {
        self.ledger.marks |= u64::from(holds) << mark as u8;
    }

    fn has_strict_replica(&self, node: usize) -> bool {
        self.disk(node).current().is_some_and(|replica| replica.history.is_strict)
    }

    pub(super) fn record_commit(&mut self, leader: usize) {
        let replica = self.nodes[leader].disk.replica().unwrap();
        self.ledger.committed |= replica.writes();
        if replica.history.is_strict && replica.voter_count() >= 3 {
            self.ledger.guaranteed |= replica.writes();
            self.ledger.has_had_three_voters = true;
        }
    }

    pub(super) fn record_step(&mut self, step: &SystemStep) {
        match *step {
            SystemStep::Lifecycle(node, Step::Found) => {
                let empty = self.select(|it| self.reaches(node, it) && self.disk(it).joined.is_none());
                let may_form = has(empty, node) && (empty & self.durable).count_ones() >= 3;
                self.mark(Mark::LoneFounder, (self.is_strict || self.has_strict_replica(node)) && !may_form);
                self.mark(Mark::Takeover, !has(empty, node));
                self.ledger.is_void |= self.clock > 0;
            }
            SystemStep::Lifecycle(node, ref step @ (Step::Detach | Step::Secede(_))) => {
                self.mark(Mark::Desertion, self.has_strict_replica(node) && self.ledger.decided == 0);
                self.mark(Mark::Secession, *step != Step::Detach);
            }
            SystemStep::Change(leader, Change::SetVoters(ref new)) => {
                let Machine { voters, history, .. } = &self.disk(leader).last().machine;
                let mark = if history.removed.is_empty() { Mark::Shrinkage } else { Mark::Removal };
                let shrinks = history.is_strict && new.len() < voters[voters.len() - 1].len();
                self.mark(mark, shrinks);
                self.ledger.is_void |= shrinks;
            }
            SystemStep::Change(_, Change::TransferLeadership(_)) => self.mark(Mark::Transfer, true),
            _ => {}
        }
    }

    pub(super) fn record_command(&mut self, command: &Command) {
        let is_creation = matches!(command, Command::Create(_));
        self.mark(Mark::Creation, is_creation);
        self.mark(Mark::Recovery, matches!(command, Command::Recover(..)));
        self.ledger.has_command = true;
        self.ledger.is_void |= match command {
            Command::Decide { leader, .. } => has(self.ledger.damaged, *leader),
            _ => self.clock > 0,
        };
        if !is_creation {
            self.ledger.decided = self.clock + 1;
        }
    }

    pub(super) fn record_loss(&mut self, node: usize, is_restore: bool) {
        let intact =
            self.each(!self.ledger.damaged & !(1 << node)).filter_map(|node| self.disk(node).log.last());
        let voters =
            intact.map(|it| it.machine.voter_count() * usize::from(it.machine.history.is_strict)).min();
        let ledger = &mut self.ledger;
        // A joining node has handed over its replica, and trusts the group to keep those writes.
        for Node { disk, .. } in self.nodes.iter().filter(|_| is_restore) {
            if disk.raft_id.is_some() && disk.log.is_empty() {
                ledger.entrusted |= disk.writes();
            }
        }
        ledger.known[node] = 0;
        ledger.damaged |= self.durable & 1 << node;
        if is_restore {
            (ledger.restored, ledger.restored_at) = (ledger.restored | 1 << node, self.clock);
        }
        ledger.is_void |= ledger.damaged.count_ones() as usize * 2 >= voters.unwrap_or(0);
        ledger.is_void |= ledger.restored.count_ones() > 1;
    }
}

/// The checks of whole states.
impl Cluster {
    pub(super) fn audit(&mut self, view: &View) {
        let is_quiescent = self.is_quiescent(view);
        let has_all = |leader: &usize| is_quiescent && self.all().all(|node| self.follows(*leader, node));
        let converged = self.each(view.serving).find(has_all);
        self.mark(Mark::Convergence, converged.is_some());
        self.mark(Mark::Deadlock, is_quiescent && view.serving == 0 && view.commands.is_empty());
        self.mark(Mark::Shutdown, self.each(!self.down).next().is_none());
        self.audit_guarantee(view);
        self.audit_writes();
        self.audit_forks(view);
        self.audit_workers(view, converged);
        let voters = converged.map(|leader| &self.disk(leader).last().machine.voters[0]);
        if voters.is_some_and(|voters| voters.iter().all(|id| self.is_current(*id))) {
            (self.ledger.damaged, self.ledger.restored) = (0, 0);
        }
    }

    pub(super) fn is_quiescent(&self, view: &View) -> bool {
        view.steps.is_empty() && self.down | self.side == 0
    }

    fn audit_guarantee(&mut self, view: &View) {
        let Ledger { guaranteed, damaged, restored, has_command, has_had_three_voters, .. } = self.ledger;
        let is_unaided = |leader| {
            let helps = |id| !has(damaged, node_of(id)) && self.follows(leader, node_of(id));
            self.disk(leader).last().machine.is_majority(helps)
        };
        self.ledger.is_void |= restored != 0 && !self.each(view.leading).any(is_unaided);
        let is_covered = !self.ledger.is_void;
        self.mark(Mark::SurvivedLoss, is_covered && guaranteed != 0 && damaged != restored);
        self.mark(Mark::SurvivedRestore, is_covered && guaranteed != 0 && restored != 0);
        let is_out = self.is_quiescent(view) && view.serving == 0;
        self.mark(Mark::Outage, is_covered && is_out && self.all().any(|node| self.has_strict_replica(node)));
        for leader in self.each(view.serving) {
            let is_isolated_copy =
                has(restored, leader) && !self.all().all(|node| self.reaches(leader, node));
            let mark = if is_covered && !is_isolated_copy { Mark::LostWrite } else { Mark::ForgottenWrite };
            self.mark(mark, guaranteed & !self.disk(leader).writes() != 0);
            self.mark(Mark::EarlyWrite, self.is_strict && !has_command && !has_had_three_voters);
            self.mark(Mark::VolatileWrite, self.has_strict_replica(leader) && !has(self.durable, leader));
        }
    }

    fn audit_writes(&mut self) {
        let (mut owed, mut stored) = (0, 0);
        for (node, known) in self.nodes.iter().zip(&mut self.ledger.known) {
            *known |= node.disk.replica().map_or(0, Machine::writes) & self.ledger.committed;
            (owed, stored) = (owed | (*known & !self.ledger.entrusted), stored | node.disk.writes());
        }
        self.mark(Mark::SilentLoss, owed & !stored & !self.ledger.saved != 0);
        let needs_decision = self.nodes.iter().map(|node| node.restores).sum::<u64>() <= 1;
        let is_rolled_back = owed & !stored & !self.ledger.unconfirmed != 0;
        self.mark(Mark::Rollback, is_rolled_back && needs_decision && self.ledger.decided == 0);
        self.mark(Mark::Discard, owed & !stored != 0);
    }

    fn audit_forks(&mut self, view: &View) {
        let all = self.all();
        for (node, other) in self.all().flat_map(|node| all.clone().map(move |other| (node, other))) {
            let (own, theirs) = (self.disk(node), self.disk(other));
            if node == other || !self.reaches(node, other) || own.log.is_empty() || theirs.log.is_empty() {
                continue;
            }
            let end = own.applied.min(theirs.applied);
            let differs = own.log[end].digest != theirs.log[end].digest;
            let is_fork = differs && own.group_id() == theirs.group_id();
            let [is_quorum, is_other_quorum] =
                [own, theirs].map(|it| it.replica().unwrap().voter_count() >= 3);
            let is_contested = differs && self.has_strict_replica(node) && self.ledger.decided == 0;
            let is_seen = has(view.forks[node], other);
            let is_strict = self.has_strict_replica(node) || self.has_strict_replica(other);
            let must_merge = is_fork && !is_strict && own.is_sole_voter() && has(view.leading, other);
            self.mark(Mark::LastingFork, must_merge && view.steps.is_empty());
            self.mark(Mark::MissedFork, is_fork && !is_seen);
            self.mark(Mark::FalseFork, is_seen && (!is_fork || self.ledger.restored_at == 0));
            self.mark(Mark::Fork, is_fork);
            self.mark(Mark::QuorumFork, is_fork && is_quorum && is_other_quorum);
            self.mark(Mark::ContestedWrite, is_contested && !is_quorum && has(view.serving, node));
        }
    }

    /// Lets a new worker and every known one visit each leader, and each other node once the steps have ended.
    fn audit_workers(&mut self, view: &View, converged: Option<usize>) {
        let Ledger { decided, restored_at, .. } = self.ledger;
        for node in self.each(if view.steps.is_empty() { !self.down } else { view.leading }) {
            let lineage = self.lineage(node, view.leading);
            let epochs = &lineage.own.epochs;
            let own_epoch = epochs.iter().rfind(|epoch| epoch.voters > 1).or(epochs.first());
            let is_chosen = converged.is_some()
                && decided > restored_at
                && self.disk(node).replica().is_some_and(|replica| replica.decided == decided);
            for worker in Vec::from_iter(self.ledger.workers.values().copied().map(Some).chain([None])) {
                let anchor = worker.map(|(anchor, _)| anchor);
                let has_epoch = worker.is_none_or(|(_, id)| epochs.iter().any(|epoch| epoch.id == id));
                let verdict = lineage.judge(anchor);
                let is_refused = verdict == Verdict::Refuse;
                let only_lags = !self.ledger.is_void && self.ledger.damaged == 0 && !epochs.is_empty();
                self.mark(Mark::StrandedWorker, is_refused && (has_epoch || is_chosen || only_lags));
                if has(view.leading, node) && !has_epoch {
                    let accepted = if decided == 0 { Mark::MisledWorker } else { Mark::Reassignment };
                    self.mark(if is_refused { Mark::Refusal } else { accepted }, true);
                }
                if let (Verdict::Follow(Some(new)), Some(epoch)) = (verdict, own_epoch) {
                    self.ledger.workers.insert(digest(&new), (new, epoch.id));
                }
            }
        }
    }
}
