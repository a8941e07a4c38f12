//! The stored queue of a share group, and the assignment of its messages to nodes.
//!
//! Each key has one writer, so that busy nodes do not make each other's transactions fail. Publishers' nodes add
//! chunks, each node with members writes its [`Report`], and the group's *dispatcher* writes the [`Progress`].
//! Every value is a pair of the group's name and one of these.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Boot;
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Filter, Message, Now};
use serde::{Deserialize, Serialize};

use super::record::{Position, StoredMessage, decode};

/// The prefix of the keys of all groups. The group's ID and a slash follow, and then one of the next three.
pub(super) const GROUPS: &str = "mqtt/group/";
pub(super) const PROGRESS: &str = "progress";
pub(super) const REPORTS: &str = "node/";
pub(super) const CHUNKS: &str = "log/";

/// The maximum number of a group's messages that are assigned and not yet acknowledged.
const ASSIGNED_MAX: usize = 4_096;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The last message that was assigned or dropped.
    cursor: Position,
    /// The number of the last assignment.
    ticket: u64,
    /// The unacknowledged messages of each process, by ticket.
    pub(super) assigned: BTreeMap<Boot, BTreeMap<u64, Position>>,
    /// The messages up to the cursor that must be assigned again.
    returned: BTreeSet<Position>,
}

/// The state of a group's members on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) boot: Boot,
    pub(super) members: u32,
    /// The number of messages that the members hold or can take.
    pub(super) window: u32,
    /// The assignments that have ended, by ticket.
    pub(super) settled: BTreeMap<u64, Outcome>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Outcome {
    Consumed,
    Returned,
}

#[derive(Debug)]
struct Chunk {
    key: String,
    first: Position,
    bytes: usize,
}

/// A node's copy of a group's keys. Keys are given without the prefix and the ID.
#[derive(Debug, Default)]
pub(super) struct GroupQueue {
    pub(super) progress: Progress,
    pub(super) revision: Option<u64>,
    pub(super) reports: SortedMap<String, Report>,
    pub(super) messages: BTreeMap<Position, Message>,
    /// The chunks by their last positions, and those positions by key.
    chunks: SortedMap<Position, Chunk>,
    ends: SortedMap<String, Position>,
    /// The stored expiry times of the messages from a backlog, until they are compared with the wall clock.
    expiries: SortedMap<Position, u64>,
    /// The stored size of all chunks.
    pub(super) bytes: usize,
}

impl GroupQueue {
    pub(super) fn apply(&mut self, now: Now, key: &str, stored: Option<(u64, Bytes)>, is_backlog: bool) {
        let (revision, value) = stored.unzip();
        let value = value.unwrap_or_default();
        if key == PROGRESS {
            self.revision = revision;
            self.progress = decode::<(Filter, Progress)>(&value).map(|(_, it)| it).unwrap_or_default();
        } else if key.starts_with(REPORTS) {
            self.reports.remove(key);
            self.reports.extend(decode::<(Filter, Report)>(&value).map(|(_, it)| (key.to_owned(), it)));
        } else if key.starts_with(CHUNKS) {
            if let Some((last, chunk)) = self.ends.remove(key).and_then(|it| self.chunks.remove_entry(&it)) {
                self.bytes -= chunk.bytes;
                self.messages.extract_if(chunk.first..=last, |_, _| true).for_each(drop);
            }
            if let Some(revision) = revision {
                self.add_chunk(now, key, revision, &value, is_backlog);
            }
        }
    }

    fn add_chunk(&mut self, now: Now, key: &str, revision: u64, value: &[u8], is_backlog: bool) {
        let Some((_, messages)) = decode::<(Filter, Vec<StoredMessage>)>(value) else { return };
        let positions = messages.iter().map(|stored| Position { revision, serial: stored.serial });
        let Some((first, last)) = positions.clone().min().zip(positions.clone().max()) else { return };
        for (position, stored) in positions.zip(&messages) {
            self.messages.extend(Message::from_bytes(now, &stored.message).map(|it| (position, it)));
            self.expiries.extend(stored.expires_unix_ms.filter(|_| is_backlog).map(|at| (position, at)));
        }
        let bytes = key.len() + value.len();
        self.bytes += bytes;
        self.ends.insert(key.to_owned(), last);
        self.chunks.insert(last, Chunk { key: key.to_owned(), first, bytes });
    }

    /// Brings the expiry of the messages from a backlog forward to their stored times.
    pub(super) fn apply_stored_times(&mut self, now: Now) {
        for (position, unix_ms) in std::mem::take(&mut self.expiries) {
            let Some(message) = self.messages.get_mut(&position) else { continue };
            let at = now.at.checked_add(Duration::from_millis(unix_ms.saturating_sub(now.unix_ms)));
            message.expires_at = message.expires_at.into_iter().chain(at).min();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns the oldest message that waits for an assignment.
    pub(super) fn next(&self, progress: &Progress) -> Option<Position> {
        let newer = self.messages.range((Excluded(progress.cursor), Unbounded)).map(|(position, _)| position);
        progress.returned.iter().chain(newer).next().copied()
    }

    /// Completes the last report of a dead process, which returns the messages that it has not consumed.
    pub(super) fn final_report(&self, last: &Report) -> Report {
        let tickets = self.progress.assigned.get(&last.boot).into_iter().flat_map(BTreeMap::keys);
        let outcome =
            |ticket: &u64| (*ticket, last.settled.get(ticket).copied().unwrap_or(Outcome::Returned));
        Report { boot: last.boot.clone(), members: 0, window: 0, settled: tickets.map(outcome).collect() }
    }

    /// Returns the progress that follows from the nodes' reports. A node without one keeps no assignment.
    pub(super) fn dispatch(&self, reports: &[&Report]) -> Progress {
        let mut progress = self.progress.clone();
        // A replica can show an assignment before its chunk, but shows the chunks in order.
        let is_deleted = |position: &Position| {
            self.messages.range(*position..).next().is_some_and(|(next, _)| next != position)
        };
        for (boot, tickets) in &mut progress.assigned {
            let report = reports.iter().find(|report| report.boot == *boot);
            tickets.retain(|ticket, position| {
                let outcome = report.map_or(Some(Outcome::Returned), |it| it.settled.get(ticket).copied());
                progress.returned.extend((outcome == Some(Outcome::Returned)).then_some(*position));
                outcome.is_none() && !is_deleted(position)
            });
        }
        progress.assigned.retain(|_, tickets| !tickets.is_empty());
        for _ in progress.assigned.values().map(BTreeMap::len).sum::<usize>()..ASSIGNED_MAX {
            let Some((position, report)) = self.next(&progress).zip(progress.pick(reports)) else { break };
            progress.returned.remove(&position);
            (progress.cursor, progress.ticket) = (progress.cursor.max(position), progress.ticket + 1);
            progress.assigned.entry(report.boot.clone()).or_default().insert(progress.ticket, position);
        }
        progress
    }

    /// Returns the size of the chunks with messages that wait for an assignment.
    pub(super) fn waiting_bytes(&self, progress: &Progress) -> usize {
        let passed =
            self.chunks.range(..=progress.cursor).filter(|(last, chunk)| !progress.awaits(chunk, **last));
        self.bytes - passed.map(|(_, chunk)| chunk.bytes).sum::<usize>()
    }

    /// Drops the waiting messages of the oldest chunks, until the chunks with such messages have at most `bytes_max`.
    /// Returns the number of dropped messages.
    pub(super) fn truncate(&self, progress: &mut Progress, bytes_max: usize) -> usize {
        let mut bytes = self.waiting_bytes(progress);
        let mut dropped = 0;

        for (last, chunk) in &self.chunks {
            if bytes <= bytes_max {
                break;
            }
            if !progress.awaits(chunk, *last) {
                continue;
            }

            dropped += progress.returned.extract_if(chunk.first..=*last, |_| true).count();
            dropped +=
                self.messages.range(chunk.first..=*last).filter(|(at, _)| **at > progress.cursor).count();
            progress.cursor = progress.cursor.max(*last);
            bytes -= chunk.bytes;
        }
        dropped
    }

    /// Returns the progress of a group that has ended, so that no message is needed.
    pub(super) fn cleared(&self) -> Progress {
        let last = self.chunks.keys().next_back().copied().unwrap_or_default();
        Progress {
            cursor: self.progress.cursor.max(last),
            ticket: self.progress.ticket,
            ..Progress::default()
        }
    }

    /// Returns the keys of at most `max` chunks that have no needed message.
    pub(super) fn unneeded(&self, progress: &Progress, max: usize) -> Vec<String> {
        let assigned = progress.assigned.values().flat_map(BTreeMap::values);
        let needed: BTreeSet<Position> = assigned.chain(&progress.returned).copied().collect();
        let passed = self.chunks.range(..=progress.cursor);
        let unneeded = passed.filter(|(last, chunk)| needed.range(chunk.first..=**last).next().is_none());
        unneeded.take(max).map(|(_, chunk)| chunk.key.clone()).collect()
    }
}

impl Progress {
    /// Returns whether the chunk that ends at `last` has a message that is new or was returned.
    fn awaits(&self, chunk: &Chunk, last: Position) -> bool {
        last > self.cursor || self.returned.range(chunk.first..=last).next().is_some()
    }

    /// Picks the next node that has capacity, by round robin weighted by the number of members.
    fn pick<'a>(&self, reports: &[&'a Report]) -> Option<&'a Report> {
        let load = |report: &Report| self.assigned.get(&report.boot).map_or(0, BTreeMap::len);
        let mut ready = reports.iter().copied().filter(|report| load(report) < report.window as usize);
        let turn = self.ticket.checked_rem(ready.clone().map(|report| u64::from(report.members)).sum())?;
        let mut members = 0;
        ready.find(|report| {
            members += u64::from(report.members);
            turn < members
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes exchange these records through the cluster state.
    #[test]
    fn records_match_the_released_vectors() {
        test_kit::check_vectors!("share-groups": Report);

        // JSON cannot represent a map whose keys are structs.
        let bytes = [1, 2, 3, 1, 1, b'n', 4, 1, 5, 6, 7, 1, 8, 9];
        let boot = postcard::from_bytes(&[1, b'n', 4]).unwrap();
        let at = |revision, serial| Position { revision, serial };
        let assigned = [(boot, [(5, at(6, 7))].into())].into();
        let progress = Progress { cursor: at(1, 2), ticket: 3, assigned, returned: [at(8, 9)].into() };
        assert_eq!(postcard::to_vec(&progress).unwrap(), bytes);
    }
}
