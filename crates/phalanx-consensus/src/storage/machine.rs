//! Applies log entries to the map. The result depends only on the entries, so all replicas stay equal.

use phalanx_base::sorted::SortedMap;
use redb::ReadableTable;
use serde::{Deserialize, Serialize};

use super::map::{self, CLAIMS, Header, KEY, Map, NAMESPACE, Rows, SESSION, row_key};
use super::mirror::REVOCATIONS;
use super::{Result, Writer, decode};
use crate::command::{Command, LogEntry, Outcome, Payload, Proposal, Stamp, encode};
use crate::rules::group::Position;
use crate::rules::history::Boundary;
use crate::transaction::{Operation, Transaction, weight};

/// The growth of one of the framework's keys that the quota ignores, so that work can be stopped.
const REWRITE_BYTES_MAX: u64 = 64;

/// The number of clients at which the half that has been idle longest is forgotten. Each run of a control node
/// is at most two clients, and retries for less than a minute.
const SESSIONS_MAX: u64 = 2_048;

/// A client's last proposal.
#[derive(Serialize, Deserialize)]
struct Session {
    /// The revision after the proposal.
    revision: u64,
    sequence: u64,
    outcomes: Vec<Outcome>,
}

impl Writer {
    /// Applies committed entries, and returns the outcomes of each.
    pub(crate) fn apply(&mut self, entries: &[LogEntry]) -> Result<Vec<Vec<Outcome>>> {
        let (outcomes, has_new_mode) = self.edit(|map| {
            let mode = |map: &Map<'_>| {
                map.header
                    .group
                    .as_ref()
                    .map(|group| (group.is_quorum, group.is_strict, map.header.history.has_epochs()))
            };
            let before = mode(map);
            let outcomes = entries.iter().map(|entry| map.apply(entry)).collect::<Result<_>>()?;
            Ok((outcomes, mode(map) != before))
        })?;
        // A node becomes a voter once it announces quorum mode, and must never take over afterwards.
        self.is_synced = has_new_mode || self.changes.affect(REVOCATIONS);
        self.unflushed.add(entries, &self.changes);
        Ok(outcomes)
    }
}

impl Map<'_> {
    fn apply(&mut self, entry: &LogEntry) -> Result<Vec<Outcome>> {
        self.header.applied = Some(entry.position);
        if let Some(boundary) = entry.boundary() {
            self.start_epoch(entry.position, boundary)?;
        }
        match &entry.payload {
            Payload::Blank => {}
            Payload::Members(members) => {
                self.header.members = (Some(entry.position), members.clone());
                self.header.history.removed.retain(|id| members.names.contains_key(id));
            }
            Payload::Proposal(bytes) => return self.apply_proposal(bytes),
        }
        Ok(Vec::new())
    }

    /// Starts an epoch if the entry calls for one, and hashes the map if that is the first.
    pub(super) fn start_epoch(&mut self, first: Position, boundary: Boundary) -> Result<()> {
        let had_epochs = self.header.history.has_epochs();
        self.header.history.push(first, boundary, self.header.revision);
        if had_epochs || !self.header.history.has_epochs() {
            return Ok(());
        }
        self.rehash()
    }

    /// Applies a proposal unless it has been applied before. Returns no outcomes if the client has abandoned it.
    pub(super) fn apply_proposal(&mut self, bytes: &[u8]) -> Result<Vec<Outcome>> {
        let (stamp, Proposal { client, sequence, commands }): (Stamp, Proposal) = decode(bytes)?;
        let key = row_key(SESSION, client.to_be_bytes());
        let last = self.rows.get(key.as_slice())?.map(|row| decode::<Session>(row.value())).transpose()?;
        match last {
            Some(last) if last.sequence == sequence && !phalanx_base::planted!("retry-applies-twice") => {
                return Ok(last.outcomes);
            }
            Some(last) if last.sequence > sequence => return Ok(Vec::new()),
            Some(_) => {}
            None if self.header.sessions < SESSIONS_MAX => self.header.sessions += 1,
            None => self.header.sessions = self.drop_older_half(SESSION)? + 1,
        }
        self.expire_staging(stamp.unix_ms)?;
        let outcomes =
            commands.into_iter().map(|command| self.execute(command, stamp)).collect::<Result<_>>()?;
        let session = Session { revision: self.header.revision, sequence, outcomes };
        self.rows.insert(key.as_slice(), encode(&session).as_ref())?;
        Ok(session.outcomes)
    }

    fn execute(&mut self, command: Command, stamp: Stamp) -> Result<Outcome> {
        let history = &mut self.header.history;
        match (command, &mut self.header.group) {
            (Command::Transaction(transaction), _) => return self.transact(&transaction, stamp),
            (Command::Restore(chunk), _) => return self.restore(&chunk, stamp),
            (Command::Import(import), _) => self.import(&import, stamp.unix_ms)?,
            (Command::Inventory(inventory), _) => self.stage_deletions(&inventory)?,
            (Command::Overrule(decided_ms), _) => history.decide(decided_ms + 1),
            (Command::EnterQuorumMode, Some(group)) => group.is_quorum = true,
            (Command::Absorb(rival), Some(group)) => {
                group.absorb(rival);
                history.decide(stamp.unix_ms);
            }
            (Command::Keep(rivals), Some(group)) => {
                rivals.into_iter().for_each(|rival| group.discard(rival));
                history.decide(stamp.unix_ms);
            }
            (Command::MakeStrict, Some(group)) => {
                (group.is_quorum, group.is_strict, history.is_strict) = (true, true, true)
            }
            (Command::RemoveVoter(id), _) => {
                history.removed.extend(self.header.members.1.is_voter(id).then_some(id))
            }
            (Command::Compare, _) => {
                history.compared = self.header.applied.map(|at| (at.index, self.header.digest))
            }
            (Command::BeginEpoch { .. }, _) | (_, None) => {}
        }
        Ok(Outcome::Committed { revision: self.header.revision })
    }

    fn transact(&mut self, transaction: &Transaction, Stamp { unix_ms, quota }: Stamp) -> Result<Outcome> {
        if let Some(outcome) = refusal(&self.rows, &self.header, transaction, quota)? {
            return Ok(outcome);
        }
        // A claim must outrank those that a restored disk has forgotten. Replicas of 0.1.13 lack this rule.
        let is_claim = |it: &Operation| matches!(it, Operation::Put(key, _) if key.starts_with(CLAIMS));
        let follows_clock = self.header.history.has_epochs() && transaction.operations.iter().any(is_claim);
        self.raise_revision(0, if follows_clock { unix_ms } else { 0 });
        for operation in &transaction.operations {
            match operation {
                Operation::Put(key, value) => self.put(key, self.next_version(key, unix_ms)?, value)?,
                Operation::Delete(key) => self.delete(key, unix_ms)?,
                Operation::DeletePrefix(prefix) => {
                    self.keys(prefix)?.iter().try_for_each(|(key, _)| self.delete(key, unix_ms))?;
                }
            }
        }
        Ok(Outcome::Committed { revision: self.header.revision })
    }
}

/// Returns the outcome of a transaction that a condition or the quota refuses.
pub(crate) fn refusal(
    rows: &impl Rows,
    header: &Header,
    transaction: &Transaction,
    quota: u64,
) -> Result<Option<Outcome>> {
    for condition in &transaction.conditions {
        let revision = map::version(rows, KEY, &condition.key)?.map(|version| version.revision);
        if revision != condition.revision {
            return Ok(Some(Outcome::ConditionFailed { key: condition.key.clone() }));
        }
    }
    if header.bytes + transaction.weight() as u64 > quota && exceeds(rows, header, transaction, quota)? {
        return Ok(Some(Outcome::QuotaExceeded { quota }));
    }
    Ok(None)
}

/// Returns whether a transaction would grow the map, to more than `quota`. Claims do not count, because a
/// node may need one in order to delete anything.
fn exceeds(rows: &impl Rows, header: &Header, transaction: &Transaction, quota: u64) -> Result<bool> {
    // The weights of each touched key before and after the transaction.
    let mut weights = SortedMap::<String, (u64, u64)>::new();
    for operation in &transaction.operations {
        let (key, after) = match operation {
            Operation::Put(key, value) => (key, weight(key, value) as u64),
            Operation::Delete(key) => (key, 0),
            Operation::DeletePrefix(prefix) => {
                weights.extend(map::keys(rows, prefix)?.into_iter().map(|(key, before)| (key, (before, 0))));
                weights.retain(|key, (before, _)| *before > 0 || !key.starts_with(prefix));
                continue;
            }
        };
        let before = map::get(rows, key)?.map_or(0, |(_, value)| weight(key, &value) as u64);
        weights.insert(key.clone(), (before, after));
    }
    weights.retain(|key, _| !key.starts_with(CLAIMS));
    // Replicas of 0.1.13 lack this rule.
    if header.history.has_epochs() {
        weights.retain(|key, (before, after)| {
            let is_rewrite = *before > 0 && (*before..=*before + REWRITE_BYTES_MAX).contains(after);
            key.starts_with(NAMESPACE) || !is_rewrite
        });
    }
    let (before, after) = weights.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    Ok(after > before && header.bytes + (after - before) > quota)
}
