//! A node's database, as `storage` keeps it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use crate::rules::group::{Group, GroupId, Position, RaftId};
use crate::rules::history::{Boundary, History, Outline, current};
use crate::rules::model::cluster::{Bits, REVISION_JUMP, WRITES_MAX, has};

/// One set of voters, or two during a change.
pub(super) type Voters = Vec<BTreeSet<RaftId>>;

#[derive(Debug, Clone, Hash)]
pub(super) enum Entry {
    Epoch(Boundary),
    Members(Voters),
    Write(usize),
    Import { keys: Bits, revision: u64 },
    Decide { rivals: Vec<GroupId>, is_merge: bool, time: u64 },
    EnterQuorumMode,
    MakeStrict,
    RemoveVoter(RaftId),
}

/// The state machine.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Machine {
    pub(super) group: Group,
    pub(super) history: History,
    pub(super) voters: Voters,
    pub(super) revision: u64,
    /// The revision at which each key was written, or 0.
    objects: [u64; WRITES_MAX],
    /// The time of the last decision of an operator, which the properties track independently of the rules.
    pub(super) decided: u64,
}

impl Machine {
    pub(super) fn changed_after(&self, revision: u64) -> Bits {
        (0..WRITES_MAX).filter(|key| self.objects[*key] > revision).map(|key| 1 << key).sum()
    }

    pub(super) fn writes(&self) -> Bits {
        self.changed_after(0)
    }

    pub(super) fn voter_count(&self) -> usize {
        self.voters.iter().map(BTreeSet::len).min().unwrap_or(0)
    }

    pub(super) fn is_voter(&self, id: RaftId) -> bool {
        self.voters.iter().any(|voters| voters.contains(&id))
    }

    pub(super) fn is_majority(&self, agrees: impl Fn(RaftId) -> bool) -> bool {
        self.voters.iter().all(|voters| voters.iter().filter(|id| agrees(**id)).count() > voters.len() / 2)
    }

    fn put(&mut self, keys: Bits, above: u64) {
        self.revision = self.revision.max(above) + 1;
        let new = keys & !self.writes();
        (0..WRITES_MAX).filter(|key| has(new, *key)).for_each(|key| self.objects[key] = self.revision);
    }

    fn decide(&mut self, time: u64) {
        self.history.decide(time);
        self.decided = time;
    }

    fn apply(&mut self, position: Position, entry: &Entry) {
        match entry {
            Entry::Epoch(boundary) => self.history.push(position, *boundary, self.revision),
            Entry::Members(voters) => {
                self.voters = voters.clone();
                self.history.push(position, Boundary::Voters(self.voter_count()), self.revision);
                self.history.removed.retain(|id| voters.iter().any(|voters| voters.contains(id)));
            }
            Entry::Write(key) => self.put(1 << key, 0),
            Entry::Import { keys, revision } => self.put(*keys, *revision),
            Entry::Decide { rivals, is_merge, time } => {
                let record = if *is_merge { Group::absorb } else { Group::discard };
                rivals.iter().for_each(|rival| record(&mut self.group, *rival));
                self.decide(*time);
            }
            Entry::EnterQuorumMode => self.group.is_quorum = true,
            Entry::MakeStrict => {
                (self.group.is_quorum, self.group.is_strict, self.history.is_strict) = (true, true, true);
            }
            Entry::RemoveVoter(id) => self.history.removed.push(*id),
        }
    }
}

pub(super) fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A log entry, and the result of applying the log up to it.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) position: Position,
    pub(super) entry: Entry,
    pub(super) machine: Machine,
    pub(super) outline: Outline,
    /// A hash of the contents of the log up to this entry.
    pub(super) digest: u64,
}

impl Record {
    fn new(position: Position, entry: Entry, mut machine: Machine, previous: u64) -> Arc<Self> {
        machine.apply(position, &entry);
        let epochs = current(&machine.history.epochs).to_vec();
        let outline = Outline { epochs, end: position.index, is_abridged: false };
        Arc::new(Self { digest: digest(&(previous, position, &entry)), position, entry, machine, outline })
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    /// The group as it was when the node joined.
    pub(super) joined: Option<Group>,
    pub(super) raft_id: Option<RaftId>,
    /// The end of the log when the node last detached from that group.
    pub(super) position: Option<Position>,
    /// The term and the candidate, which openraft orders in this way.
    pub(super) vote: (u64, RaftId),
    pub(super) log: Vec<Arc<Record>>,
    pub(super) applied: usize,
    /// The value of `applied` after a crash. Only writes to the log and changes of the mode are synced.
    pub(super) synced: usize,
    /// The replica, from detaching until the next snapshot.
    pub(super) detached: Option<Arc<Machine>>,
}

impl Hash for Disk {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match self.log.last() {
            Some(last) => [last.digest, self.applied as u64, self.synced as u64].hash(hasher),
            None => (&self.joined, &self.detached).hash(hasher),
        }
        (self.raft_id, self.position, self.vote).hash(hasher);
    }
}

impl Disk {
    pub(super) fn replica(&self) -> Option<&Machine> {
        self.log.get(self.applied).map(|record| &record.machine).or(self.detached.as_deref())
    }

    /// Returns the replica if it belongs to the group that the node has joined.
    pub(super) fn current(&self) -> Option<&Machine> {
        self.replica().filter(|replica| Some(replica.group.id) == self.group_id())
    }

    pub(super) fn group_id(&self) -> Option<GroupId> {
        self.joined.as_ref().map(|group| group.id)
    }

    pub(super) fn applied_index(&self) -> Option<u64> {
        (!self.log.is_empty()).then_some(self.applied as u64)
    }

    pub(super) fn last(&self) -> &Record {
        self.log.last().unwrap()
    }

    pub(super) fn end(&self) -> Option<Position> {
        self.log.last().map(|last| last.position)
    }

    /// Returns the writes in the replica and in the log.
    pub(super) fn writes(&self) -> Bits {
        self.log.last().map(|last| &last.machine).or(self.replica()).map_or(0, Machine::writes)
    }

    pub(super) fn is_voter(&self) -> bool {
        self.log.last().is_some_and(|last| last.machine.is_voter(self.raft_id.unwrap()))
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.log.last().is_some_and(|last| last.machine.is_majority(|id| Some(id) == self.raft_id))
    }

    pub(super) fn append(&mut self, position: Position, entry: Entry) {
        self.log.push(Record::new(position, entry, self.last().machine.clone(), self.last().digest));
        self.synced = self.applied;
    }

    pub(super) fn apply(&mut self, index: usize) {
        let mode = |disk: &Self| disk.replica().map(|it| (it.group.is_quorum, it.group.is_strict));
        let before = mode(self);
        self.applied = self.applied.max(index);
        if mode(self) != before {
            self.synced = self.applied;
        }
    }

    /// Takes a leader's snapshot and entries. Like Raft, compares only their positions.
    pub(super) fn receive(&mut self, leader: &Self) {
        let pairs = self.log.iter().zip(&leader.log);
        let shared = pairs.take_while(|(own, theirs)| own.position == theirs.position).count();
        if shared == 0 {
            (self.log, self.detached) = (leader.log.clone(), None);
            (self.applied, self.synced) = (leader.applied, leader.applied);
        } else if shared < leader.log.len() {
            self.log.truncate(shared);
            self.applied = self.applied.min(shared - 1);
            self.synced = self.applied;
            let new = &leader.log[shared..];
            match self.last().digest == leader.log[shared - 1].digest {
                true => self.log.extend_from_slice(new),
                false => new.iter().for_each(|record| self.append(record.position, record.entry.clone())),
            }
        }
        self.vote = leader.vote;
        self.apply(leader.applied);
    }

    pub(super) fn detach(&mut self) {
        let detached = self.replica().cloned().map(|mut replica| {
            replica.group.detach(replica.revision);
            if let Some(last) = self.log.last() {
                (replica.objects, replica.revision) = (last.machine.objects, last.machine.revision);
            }
            Arc::new(replica)
        });
        let position = self.end().or(self.position);
        *self = Self { joined: self.joined.take(), position, detached, ..Self::default() };
    }

    pub(super) fn secede(&mut self, mut branch: Group) {
        self.joined = Some(branch.clone());
        branch.detach(self.replica().unwrap().revision);
        self.detach();
        let replica = Arc::make_mut(self.detached.as_mut().unwrap());
        (replica.group, replica.history.has_seceded) = (branch, true);
    }

    /// Starts a group, whose ID is also the time.
    pub(super) fn found(
        &mut self,
        ids: (GroupId, RaftId),
        lost: Option<&Group>,
        is_strict: bool,
        is_ordered: bool,
    ) {
        self.detach();
        let ((id, raft_id), previous) = (ids, self.replica());
        let mut machine = previous.cloned().unwrap_or_default();
        let Machine { group, history, revision, .. } = &mut machine;
        *group = previous.map_or_else(|| Group::new(id, id), |previous| previous.group.successor(id));
        lost.into_iter().for_each(|lost| group.replace(lost));
        group.is_strict |= is_strict;
        group.is_quorum |= is_strict;
        let first = Position { term: 0, leader: raft_id, index: 0 };
        history.push(first, Boundary::Nonce { nonce: id, voters: 1 }, *revision);
        (history.is_strict, history.awaits_voters) = (group.is_strict, is_strict && !is_ordered);
        (history.removed, history.has_seceded) = Default::default();
        if is_ordered && (previous.is_some() || lost.is_some()) {
            machine.decide(id);
        }
        machine.put(0, id * REVISION_JUMP);
        let (joined, digest) = (Some(machine.group.clone()), digest(&machine));
        let log = vec![Record::new(first, Entry::Members(vec![[raft_id].into()]), machine, digest)];
        *self = Self { joined, raft_id: Some(raft_id), log, ..Self::default() };
    }

    pub(super) fn join(&mut self, group: Group, raft_id: RaftId) {
        self.position = self.position.filter(|_| self.group_id() == Some(group.id));
        // The stored identity does not include the flag.
        (self.joined, self.raft_id) = (Some(Group { is_strict: false, ..group }), Some(raft_id));
    }
}
