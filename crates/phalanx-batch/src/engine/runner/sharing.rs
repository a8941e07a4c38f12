//! Decides which batch gets a worker's free resources.
//!
//! A batch whose item does not fit may *reserve*: it keeps the batches behind it from taking what becomes free. That
//! leaves resources idle, so it must be the batch's turn, and each batch has a budget for it.

use std::cmp::Reverse;

use phalanx_base::sorted::{SharedSort, SortedMap};
use phalanx_base::{Resources, planted};
use phalanx_jobs::internal::Reservation;
use phalanx_jobs::items::BatchId;
use tokio::time::Instant;

use super::lane::Lane;
use super::{Runner, next};
use crate::engine::protocol::RUNNING_MAX;

/// The size of a batch's unrecorded results at which it starts no further item. At four times as much, no batch does.
const RESULT_BYTES_MAX: usize = 16 << 20;

/// The time in which past usage loses half of its weight, in seconds.
const HALF_LIFE: f64 = 3_600.0;

/// The decayed idle time that a batch's reservations may have caused before a further one must wait, in seconds of the
/// whole worker.
const IDLE_MAX: f64 = 20.0;

/// A batch that has waited this many times as long as the items in its way have run may reserve without permission.
const WAIT_FACTOR: u32 = 16;

impl<R> Runner<R> {
    /// Charges the time since the last call. Call it before the running items change.
    pub(super) fn charge(&mut self, now: Instant) {
        let Some(since) = self.charged_at.replace(now).filter(|since| *since < now) else { return };
        let decay = (-(now - since).as_secs_f64() / HALF_LIFE).exp2();
        let seconds = (1.0 - decay) * HALF_LIFE / std::f64::consts::LN_2;
        self.usage.retain(|_, used| {
            *used *= decay;
            *used > 1e-9
        });
        for lane in self.lanes.values_mut() {
            let used = lane.share() as f64 / 1e6 * seconds;
            lane.used = lane.used * decay + used;
            lane.idle = lane.idle * decay + lane.reserved.unwrap_or(0.0) * seconds;
            if used > 0.0 {
                *self.usage.entry(lane.owner.clone()).or_default() += used;
            }
        }
    }

    fn used_by_owner(&self, lane: &Lane) -> f64 {
        self.usage.get(&lane.owner).copied().unwrap_or_default()
    }

    /// Gives free resources to the batches, and starts the items that have them.
    pub(super) fn fill(&mut self, now: Instant) {
        let granted =
            self.lanes.iter().filter(|(_, lane)| !lane.slots.is_empty() || lane.has_outdated_needs());
        for batch in granted.map(|(batch, _)| *batch).collect::<Vec<_>>() {
            self.start_queued(now, batch);
        }
        let mut reserving = None;
        while let Some((batch, reservation)) = self.next_slot(now, &mut reserving) {
            let Some(lane) = self.lanes.get_mut(&batch) else { break };
            lane.asked_at = if lane.slots.is_empty() { now } else { lane.asked_at };
            lane.slots.push(reservation);
            (lane.version, lane.waiting_since, lane.reserved) = (next(&mut self.version), now, None);
            self.start_queued(now, batch);
        }
        for (batch, lane) in &mut self.lanes {
            let reserved = (reserving == Some(*batch)).then(|| {
                let (free, total) = (self.ledger.free(), self.ledger.total());
                let share = |(name, need): (&str, f64)| Some(need.min(free.get(name)?) / total.get(name)?);
                lane.needs.iter().filter_map(share).fold(0.0, f64::max)
            });
            if std::mem::replace(&mut lane.reserved, reserved).is_some() != reserved.is_some() {
                lane.version = next(&mut self.version);
            }
        }
    }

    /// Returns the batches that could use a slot, from the one that should get it first.
    fn line(&self) -> Vec<(&BatchId, &Lane)> {
        let busy: Vec<&Lane> = self.lanes.values().filter(|lane| lane.occupied() > 0).collect();
        let result_bytes: usize = self.lanes.values().map(|lane| lane.result_bytes).sum();
        if busy.iter().map(|it| it.occupied()).sum::<usize>() >= RUNNING_MAX
            || result_bytes >= 4 * RESULT_BYTES_MAX
        {
            return Vec::new();
        }
        let unblocked =
            self.lanes.iter().filter(|(_, it)| !it.transfers.is_held() && it.result_bytes < RESULT_BYTES_MAX);
        let waiting = unblocked.filter(|(_, lane)| {
            let class_max = lane.admission.as_ref().map_or(0, |max| max.unwrap_or(usize::MAX));
            let of_class = busy.iter().filter(|other| other.spec.class.name == lane.spec.class.name);
            let is_limited = lane.spec.max_running.is_some_and(|max| lane.occupied() >= max as usize);
            let has_work = !lane.queue.is_empty() || (lane.has_demand && !is_limited);
            has_work && of_class.map(|it| it.occupied()).sum::<usize>() < class_max && !self.is_held_up(lane)
        });
        let mut line: Vec<_> = waiting.collect();
        if line.len() > 1 {
            let mut shares = SortedMap::<&str, u64>::new();
            busy.iter().for_each(|lane| *shares.entry(&lane.owner).or_default() += lane.share());
            // Floats that are not negative have the order of their bits.
            line.shared_sort_by_cached_key(|(_, lane)| {
                let user = (shares.get(&*lane.owner).copied(), self.used_by_owner(lane).to_bits());
                let batch = (lane.share(), lane.used.to_bits(), lane.created_ms);
                (Reverse(lane.spec.priority), lane.reserved.is_none(), user, batch)
            });
        }
        line
    }

    /// Takes resources for the next batch in line. Sets `reserving` to a batch that holds back others.
    fn next_slot(
        &self,
        now: Instant,
        reserving: &mut Option<BatchId>,
    ) -> Option<(BatchId, Option<Reservation>)> {
        let (line, mut blocked) = (self.line(), Vec::<(BatchId, &Lane)>::new());
        let free = (line.len() > 1).then(|| self.ledger.free());
        *reserving = None;
        for (&batch, lane) in line {
            if planted!("overbook")
                && lane.occupied() < 2 * self.ledger.total().fits(&lane.needs).min(99) as usize
            {
                return Some((batch, self.ledger.reserve(&lane.needs)));
            }
            if let Some(free) = &free {
                if free.fits(&lane.needs) == 0 {
                    let continues = lane.reserved.is_some() && self.is_worth_reserving(now, free, lane);
                    *reserving = reserving.or(continues.then_some(batch));
                    blocked.push((batch, lane));
                    continue;
                }
                let holds_back = |(_, wide): &&(BatchId, &Lane)| {
                    competes(free, &wide.needs, &lane.needs)
                        && self.has_precedence(wide, lane)
                        && self.is_worth_reserving(now, free, wide)
                };
                if let Some((wide, _)) = blocked.iter().find(holds_back) {
                    reserving.get_or_insert(*wide);
                    continue;
                }
            }
            if let Some(reservation) = self.ledger.reserve(&lane.needs) {
                return Some((batch, Some(reservation)));
            }
        }
        None
    }

    /// Returns whether a batch may keep resources idle that a later one in line could use.
    fn has_precedence(&self, wide: &Lane, later: &Lane) -> bool {
        let used = |lane: &Lane| (self.used_by_owner(lane), lane.used);
        let is_due = used(wide) <= used(later) && wide.idle < IDLE_MAX;
        wide.reserved.is_some() || wide.spec.priority > later.spec.priority || is_due
    }

    /// Returns whether a batch's item fits once other items have ended. If other workers reserve for it already, only
    /// short items count, because those workers may be waiting for long ones.
    fn is_worth_reserving(&self, now: Instant, free: &Resources, lane: &Lane) -> bool {
        let age_max = (now - lane.waiting_since) / WAIT_FACTOR;
        self.freed(free, lane.is_reserved_elsewhere.then(|| now - age_max)).fits(&lane.needs) > 0
    }

    /// Returns the resources that are free once all items have ended, or only those that started after `since`. A task
    /// may never end.
    pub(super) fn freed(&self, free: &Resources, since: Option<Instant>) -> Resources {
        let mut ending = Vec::new();
        for lane in self.lanes.values().filter(|lane| lane.occupied() > 0) {
            let runs = lane.programs().filter(|run| Some(run.started_at) > since);
            if lane.is_uniform {
                ending.push((&lane.needs, since.map_or(lane.occupied(), |_| runs.count())));
            } else {
                ending.push((&lane.needs, since.map_or(lane.slots.len(), |_| 0)));
                ending.extend(runs.map(|run| (&run.needs, 1)));
            }
        }
        free.thousandths().fold(Resources::new(), |all, (name, free)| {
            let held: u64 =
                ending.iter().map(|(needs, count)| thousandths(needs, name) * *count as u64).sum();
            all.with_thousandths(name, free + held)
        })
    }
}

fn thousandths(resources: &Resources, name: &str) -> u64 {
    resources.thousandths().find(|(known, _)| *known == name).map_or(0, |(_, amount)| amount)
}

/// Returns whether an item with the needs `narrow` would take free resources that one with `wide` needs.
fn competes(free: &Resources, wide: &Resources, narrow: &Resources) -> bool {
    narrow
        .thousandths()
        .any(|(name, need)| need > thousandths(free, name).saturating_sub(thousandths(wide, name)))
}
