//! Decides how many items may start, and which worker gets them.

use std::ops::Range;

use phalanx_base::NodeId;
use tokio::time::Instant;

use super::tickets::Verdict;
use super::{Batch, LOSSES_MAX, Post, RETRIES_MAX, include};
use crate::engine::protocol::{PAYLOAD_BYTES, Ticket, size};
use crate::engine::ranges::single;
use crate::engine::scheduler::BACKLOG_BYTES;
use crate::entry::Phase;

/// The limit on the grants of one order, and on the retries that are considered for one grant.
const GRANTS_MAX: usize = 256;

impl Batch {
    pub(super) fn is_active(&self) -> bool {
        let is_aborted =
            self.header.spec.max_failures.is_some_and(|max| self.journal.live.failures() >= max.max(1));
        self.header.phase == Phase::Active && !is_aborted && self.secrets.is_ok()
    }

    /// Returns the number of items that may be granted now.
    pub(super) fn allowance(&self) -> u64 {
        let spare = self.quota.as_ref().map_or(u64::MAX, |share| share.ceiling.saturating_sub(self.held));
        self.own_allowance().min(spare)
    }

    /// Returns the allowance without regard to the owner's quota.
    pub(super) fn own_allowance(&self) -> u64 {
        match self.header.spec.max_running {
            _ if !self.is_active() || self.commit_error.is_some() || self.journal.bytes > BACKLOG_BYTES => 0,
            Some(_) if !self.awaited.is_empty() => 0,
            Some(max) => u64::from(max).saturating_sub(self.held),
            None => u64::MAX,
        }
    }

    /// Returns the lowest index that no earlier scheduler can have granted to a worker that has not reported.
    pub(super) fn floor(&self) -> u64 {
        if self.awaited.is_empty() { 0 } else { self.fence }
    }

    pub(super) fn due_retries(&self, now: Instant) -> impl Iterator<Item = (Instant, u64)> {
        let due = self.pool.retries.iter().copied().take_while(move |(due, _)| *due <= now);
        due.take(GRANTS_MAX).filter(|(_, index)| *index >= self.floor())
    }

    pub(super) fn next_fresh(&self) -> Option<Range<u64>> {
        self.pool
            .fresh
            .within(self.floor()..u64::MAX)
            .next()
            .filter(|_| self.journal.live.retries.len() < RETRIES_MAX)
    }

    fn is_suspect(&self, index: u64) -> bool {
        self.journal.live.retries.get(&index).is_some_and(|retry| retry.losses + 1 >= LOSSES_MAX)
    }

    /// Returns the next items for a worker.
    fn offer(&self, now: Instant, worker: &NodeId, post: &Post) -> Option<Range<u64>> {
        if self.allowance() == 0
            || !post.is_usable()
            || self.is_throttled(now, post)
            || post.yields_until > Some(now)
        {
            return None;
        }
        let retries = &self.journal.live.retries;
        let has_suspect =
            || post.held.iter().flat_map(|held| retries.range(held)).any(|(at, _)| self.is_suspect(*at));
        let fits = |due: Instant, index: u64| {
            let is_better_elsewhere = self.is_better_elsewhere(index, now - due, (worker, post));
            !(is_better_elsewhere || (self.is_suspect(index) && has_suspect()))
        };
        let retry =
            self.due_retries(now).find(|(due, index)| !self.is_postponed(*index) && fits(*due, *index));
        let regular = retry.map(|(_, index)| single(index)).or_else(|| self.next_regular());
        regular.or_else(|| self.next_postponed(now, post.held.len(), fits).map(single))
    }

    /// Grants the items that a worker has requested, and sets whether its order announces further ones.
    pub(super) fn serve(&mut self, now: Instant, worker: &NodeId) {
        let mut is_changed = false;
        while self.grant(now, worker).is_some() {
            is_changed = true;
        }
        let Some(has_demand) = self.posts.get(worker).map(|post| self.offer(now, worker, post).is_some())
        else {
            return;
        };
        let Some(post) = self.posts.get_mut(worker) else {
            return;
        };
        is_changed |= std::mem::replace(&mut post.has_demand, has_demand) != has_demand;
        post.wanted = if has_demand { post.wanted } else { 0 };
        include(&mut self.wanting, worker, post.wanted > 0);
        include(&mut self.idle, worker, !has_demand && post.is_usable());
        if is_changed {
            self.touch(worker);
        }
    }

    fn grant(&mut self, now: Instant, worker: &NodeId) -> Option<()> {
        let post = self.posts.get(worker).filter(|post| post.is_enlisted && post.wanted > 0)?;
        let space = PAYLOAD_BYTES.checked_sub(post.grant_bytes).filter(|_| post.grants.len() < GRANTS_MAX)?;
        let may_start =
            self.permits.as_ref().is_none_or(|it| it.allows_grants(now, self.header.spec.lost_after));
        let offer = self.offer(now, worker, post).filter(|_| may_start)?;
        let is_trial = post.backoff_until.is_some() || self.suspicion(now, post).is_some();
        let wanted = if is_trial { u64::from(post.held.is_empty()) } else { post.wanted };
        let Range { start, end } = self.localize(now, worker, offer)?;
        let end = end.min(start.saturating_add(wanted.min(self.allowance()))).min(self.journal.limit);
        let end = self.reuse.as_ref().map_or(end, |reuse| end.min(reuse.frontier));
        let end = self.record_ahead(worker, start..end);
        if end <= start {
            return None;
        }
        let Some(items) = self.pages.slice(&(start..end), space) else {
            self.missing.get_or_insert(start);
            return None;
        };
        let (count, live) = (items.count(), &self.journal.live);
        let mut ticket = Ticket {
            indexes: start..start + count,
            round: live.round,
            attempt: live.retries.get(&start).map_or(0, |retry| retry.attempts).saturating_add(1),
            is_suspect: self.is_suspect(start),
            mac: [0; 16],
        };
        ticket.mac = self.sign(worker, &ticket, &items);
        let post = self.posts.get_mut(worker)?;
        self.pool.take(ticket.indexes.clone(), &mut post.held);
        self.held += count;
        self.journal.granted = self.journal.granted.max(start + count);
        post.wanted -= count;
        if is_trial {
            post.outcomes.start_trial(now);
        }
        post.grant_bytes += size(&items);
        self.reuse.iter_mut().for_each(|reuse| reuse.note_grant(&ticket));
        post.tickets.insert(ticket.mac, (ticket.clone(), Verdict::Valid));
        post.grants.push((ticket, items));
        self.grant_memory(worker, start);
        Some(())
    }

    /// Serves the workers that any change may concern.
    pub(in crate::engine::scheduler) fn dispatch(&mut self, now: Instant) {
        // A worker that has left an item to a later one may take the next item.
        for worker in self.wanting.iter().chain(self.deferred.keys()).cloned().collect::<Vec<_>>() {
            self.serve(now, &worker);
        }
        let has_offer =
            self.allowance() > 0 && (self.next_fresh().is_some() || self.due_retries(now).next().is_some());
        let concerned = match has_offer {
            true => self.idle.clone(),
            false => &std::mem::take(&mut self.reserving) | &std::mem::take(&mut self.surplus),
        };
        for worker in concerned {
            self.serve(now, &worker);
        }
        self.deferred.retain(|worker, _| self.wanting.contains(worker));
        self.limit_reservations();
        self.advance_conclusion();
    }
}
