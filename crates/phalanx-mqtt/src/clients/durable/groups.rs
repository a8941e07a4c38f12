//! A node's part in the share groups that have durable members: it passes its assignments to its members,
//! reports their outcomes, and may be a group's dispatcher.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use phalanx_base::Boot;
use phalanx_base::sorted::SortedMap;
use phalanx_topics::{Exchange, Filter, Message, Now};

use super::group_queue::{GROUPS, GroupQueue, Outcome, PROGRESS, REPORTS, Report};
use super::record::{decode, encode};
use super::schedule::Schedule;
use super::{Durable, StoredEntry};

/// The stored size of a group's waiting messages, above which the oldest are dropped.
const QUEUE_BYTES_MAX: usize = 16 << 20;

/// How long assigned messages wait for a busy local member before another node may have them.
const RETURN_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of a group's chunks that one transaction deletes.
const DELETIONS_MAX: usize = 64;

#[derive(Debug)]
enum Assignment {
    /// A member has the only reference to the message. The member drops it when the client acknowledges it,
    /// and when it expires or is too large for the client.
    Sent(Weak<Message>),
    Returned,
}

#[derive(Debug)]
struct Group {
    name: Filter,
    queue: GroupQueue,
    /// This process's assignments by ticket, except those that wait for a member.
    assignments: SortedMap<u64, Assignment>,
    blocked_since: Option<Instant>,
}

/// The changes to one group in a transaction. Keys are given without the prefix and the ID.
#[derive(Debug, Default)]
pub(super) struct GroupWrite {
    /// The revision that the progress must have, if it is among the changes.
    pub(super) revision: Option<u64>,
    pub(super) changes: SortedMap<String, Option<Bytes>>,
    /// The group's name, and the number of messages that are dropped from its full queue.
    pub(super) dropped: Option<(Filter, usize)>,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    by_id: SortedMap<Arc<str>, Group>,
    pub(super) schedule: Schedule,
    /// The stored size of the messages of all groups.
    pub(super) bytes: usize,
}

impl Groups {
    /// Adds a group unless it exists, and schedules it.
    pub(super) fn open(&mut self, name: &Filter) {
        let id = Exchange::group_id(name);
        self.schedule.urgently(&id);
        self.by_id.entry(id).or_insert_with(|| Group {
            name: name.clone(),
            queue: GroupQueue::default(),
            assignments: SortedMap::new(),
            blocked_since: None,
        });
    }

    pub(super) fn apply(&mut self, now: Now, entries: &[StoredEntry], is_backlog: bool) {
        for StoredEntry { key, stored } in entries {
            let Some((id, key)) = key.strip_prefix(GROUPS).and_then(|key| key.split_once('/')) else {
                continue;
            };
            if let Some(name) = stored.as_ref().and_then(|(_, value)| decode::<Filter>(value)) {
                self.open(&name);
            }
            let Some(Group { queue, .. }) = self.by_id.get_mut(id) else { continue };
            self.bytes -= queue.bytes;
            queue.apply(now, key, stored.clone(), is_backlog);
            self.bytes += queue.bytes;
            self.schedule.urgently(&id.into());
        }
    }

    pub(super) fn review(&mut self) {
        self.by_id.keys().for_each(|id| self.schedule.urgently(id));
    }

    pub(super) fn apply_stored_times(&mut self, now: Now) {
        self.by_id.values_mut().for_each(|group| group.queue.apply_stored_times(now));
    }

    /// Returns the size of a group's queue, or 0 if no member is connected.
    pub(super) fn served_bytes(&self, name: &Filter) -> usize {
        let group = self.by_id.get(&Exchange::group_id(name));
        group.filter(|group| !group.is_deserted()).map_or(0, |group| group.queue.bytes)
    }

    /// Returns the queue size of each group that has no connected member.
    pub(super) fn deserted_bytes(&self) -> impl Iterator<Item = usize> {
        let deserted = self.by_id.values().filter(|group| group.is_deserted());
        deserted.map(|group| group.queue.waiting_bytes(&group.queue.progress))
    }

    /// Schedules a group and returns it, if it is stored.
    fn touch(&mut self, name: &Filter) -> Option<&mut Group> {
        let id = (!self.by_id.is_empty()).then(|| Exchange::group_id(name))?;
        self.by_id.get_mut(&id).inspect(|_| self.schedule.urgently(&id))
    }
}

impl Group {
    fn is_deserted(&self) -> bool {
        self.queue.reports.values().all(|report| report.members == 0)
    }

    /// Passes the waiting assignments to local members, and returns this node's current report, in which the
    /// `handed` messages are consumed.
    fn serve(&mut self, now: Now, exchange: &mut Exchange, me: &Boot, handed: &[Arc<Message>]) -> Report {
        let tickets = self.queue.progress.assigned.get(me);
        self.assignments.retain(|ticket, _| tickets.is_some_and(|tickets| tickets.contains_key(ticket)));
        let waiting =
            tickets.into_iter().flatten().filter(|(ticket, _)| !self.assignments.contains_key(*ticket));
        let waiting: SortedMap<_, _> = waiting.map(|(ticket, position)| (*position, *ticket)).collect();
        let mut blocked_since = self.blocked_since.take().unwrap_or(now.at);
        let is_deserted = exchange.local_members(&self.name).0 == 0;
        for (position, ticket) in waiting {
            let Some(message) = self.queue.messages.get(&position).cloned().map(Arc::new) else { continue };
            let sent = Assignment::Sent(Arc::downgrade(&message));
            if exchange.assign_locally(&self.name, message) {
                self.assignments.insert(ticket, sent);
                blocked_since = now.at;
            } else if is_deserted || (blocked_since + RETURN_DELAY <= now.at && self.queue.reports.len() > 1)
            {
                self.assignments.insert(ticket, Assignment::Returned);
            } else {
                self.blocked_since = Some(blocked_since);
                break;
            }
        }
        let (members, window) = exchange.local_members(&self.name);
        let mut report = Report { boot: me.clone(), members, window, settled: BTreeMap::new() };
        let is_handed = |sent: &Weak<Message>| handed.iter().any(|it| Arc::as_ptr(it) == sent.as_ptr());
        for (ticket, assignment) in &self.assignments {
            match assignment {
                Assignment::Sent(message) if message.strong_count() > 0 && !is_handed(message) => {
                    report.window += 1
                }
                Assignment::Sent(_) => _ = report.settled.insert(*ticket, Outcome::Consumed),
                Assignment::Returned => _ = report.settled.insert(*ticket, Outcome::Returned),
            }
        }
        report
    }

    /// Returns whether the dispatcher needs to see how this node's report differs from the stored one.
    fn is_news(&self, key: &str, report: Option<&Report>) -> bool {
        let stored = self.queue.reports.get(key);
        let Some((stored, report)) = stored.zip(report) else { return stored != report };
        stored.members != report.members
            || (stored.window != report.window && self.queue.next(&self.queue.progress).is_some())
            || report.settled.keys().any(|ticket| !stored.settled.contains_key(ticket))
    }

    /// Adds the dispatcher's changes to `write`. Waiting messages beyond `bytes_max` are dropped.
    fn dispatch(
        &self,
        reports: &[&Report],
        has_durable_members: bool,
        bytes_max: usize,
        write: &mut GroupWrite,
    ) {
        let Self { name, queue, .. } = self;
        let has_ended = reports.is_empty() && !has_durable_members;
        let mut progress = if has_ended { queue.cleared() } else { queue.dispatch(reports) };
        let dropped = queue.truncate(&mut progress, bytes_max);
        write.dropped = (dropped > 0).then(|| (name.clone(), dropped));
        write.changes.extend(queue.unneeded(&progress, DELETIONS_MAX).into_iter().map(|key| (key, None)));
        if has_ended && queue.is_empty() {
            write.changes.extend(queue.revision.map(|_| (PROGRESS.to_owned(), None)));
        } else if progress != queue.progress {
            write.changes.insert(PROGRESS.to_owned(), Some(encode(&(name, progress))));
        }
    }
}

impl Durable {
    /// Schedules the stored groups of a member whose capacity may have changed.
    pub(in crate::clients) fn review_groups<'a>(&mut self, names: impl Iterator<Item = &'a Filter>) {
        names.for_each(|name| _ = self.groups.touch(name));
    }

    /// Takes back a message that a member has not acknowledged. Returns `false` if it is not a stored one.
    pub(in crate::clients) fn take_back(&mut self, name: &Filter, message: &Arc<Message>) -> bool {
        let Some(group) = self.groups.touch(name) else { return false };
        let is_same = |_: &u64, it: &mut Assignment| matches!(it, Assignment::Sent(sent) if sent.as_ptr() == Arc::as_ptr(message));
        group.assignments.extract_if(is_same).next().is_some()
    }

    /// Serves a group's local members, and returns the write that the group needs from this node. The same
    /// transaction stores the `handed` messages in their sessions.
    pub(super) fn plan_group(
        &mut self,
        now: Now,
        exchange: &mut Exchange,
        id: &Arc<str>,
        handed: &[Arc<Message>],
    ) -> Option<GroupWrite> {
        let deserted_bytes_max = if self.needs_space(0) { self.offline_bytes_max() } else { usize::MAX };
        let (group, me) = (self.groups.by_id.get_mut(id)?, &self.ledger.me);
        let (report, is_durable) =
            (group.serve(now, exchange, me, handed), self.ledger.groups.contains_key(&group.name));
        let is_busy = !group.assignments.is_empty() || group.blocked_since.is_some();
        if is_busy {
            self.groups.schedule.at(now.at + RETURN_DELAY, id);
        }
        let (queue, is_in_use) = (&group.queue, is_durable || !group.queue.is_empty());
        if !is_in_use && queue.revision.is_none() && queue.reports.is_empty() {
            self.groups.by_id.remove(id);
            return None;
        }
        let own = Some(&report).filter(|report| is_busy || (is_in_use && report.members > 0));
        let mut write = GroupWrite { revision: queue.revision, ..GroupWrite::default() };
        let key = format!("{REPORTS}{}/{}", me.node, me.generation);
        if group.is_news(&key, own) {
            write.changes.insert(key, own.map(|report| encode(&(&group.name, report))));
        }
        let has_report = |boot: &&Boot| queue.reports.values().any(|report| report.boot == **boot);
        if self.live.iter().find(has_report).or(self.live.first()).is_none_or(|dispatcher| dispatcher == me) {
            let mut reports = Vec::new();
            let mut ended = Vec::new();
            for (key, report) in queue.reports.iter().filter(|(_, report)| report.boot != *me) {
                if self.live.contains(&report.boot) || !(self.has_majority || report.boot.node == me.node) {
                    reports.push(report);
                } else {
                    write.changes.insert(key.clone(), None);
                    ended.push(queue.final_report(report));
                }
            }
            reports.extend(own.into_iter().chain(&ended));

            let is_deserted = reports.iter().all(|report| report.members == 0);
            let bytes_max =
                if is_deserted { QUEUE_BYTES_MAX.min(deserted_bytes_max) } else { QUEUE_BYTES_MAX };
            group.dispatch(&reports, is_durable, bytes_max, &mut write);
        }
        Some(write).filter(|write| !write.changes.is_empty())
    }
}
