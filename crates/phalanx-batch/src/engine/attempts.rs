//! The attempts of a worker's runner: those that run, and the stopped ones whose output awaits collection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::AbortHandle;
use phalanx_base::Generation;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{BatchId, ItemEnd, LiveOutput, Probe, StopSignal};
use tokio::sync::watch;
use tokio::time::Instant;

use super::meter::{Charge, Meter, Reading, Receipt};
use super::protocol::{PAYLOAD_BYTES, RUNNING_MAX, Stopped, Ticket, size};
use crate::model::quota::Amount;
use crate::model::{LiveAttempt, RunId};

/// How long a stopped attempt may take to store its output and be collected.
pub(super) const COLLECTION_TIMEOUT: Duration = Duration::from_secs(300);

/// The outcome of a stopped attempt. Dropping the receiver ends the attempt's task, which drops the sender.
pub(super) type Salvage = watch::Receiver<Option<ItemEnd>>;

pub(super) struct Attempt {
    pub(super) batch: BatchId,
    pub(super) index: u64,
    pub(super) ticket: Ticket,
    pub(super) started_at: Instant,
    pub(super) stop: StopSignal,
    /// Drops the attempt, if its batch has `kill-when-lost`.
    pub(super) abort: Option<AbortHandle>,
    pub(super) probe: Probe,
    pub(super) owner: String,
    pub(super) reserved: Amount,
    /// The time and the CPU time up to which the attempt is charged.
    pub(super) charged: (Instant, u64),
}

impl Attempt {
    fn charge(&mut self, now: Instant, meter: &mut Meter) {
        let cpu_us = self.probe.lock().usage.cpu_us.unwrap_or(0).max(self.charged.1);
        let (since, earlier_us) = std::mem::replace(&mut self.charged, (now, cpu_us));
        meter.open.add(&self.owner, Charge::new(self.reserved, now - since, cpu_us - earlier_us));
    }
}

pub(super) struct Attempts {
    generation: Generation,
    meter: Meter,
    pub(super) running: SortedMap<u64, Attempt>,
    pub(super) stopped: SortedMap<u64, (Attempt, Duration, Salvage)>,
}

impl Attempts {
    pub(super) fn new(generation: Generation) -> Self {
        Self { generation, meter: Meter::default(), running: SortedMap::new(), stopped: SortedMap::new() }
    }

    pub(super) fn abort(&self, run: u64) {
        if let Some(Attempt { batch, index, abort: Some(abort), .. }) = self.running.get(&run) {
            tracing::warn!(%batch, item = index + 1, "killing an item, because its scheduler is unreachable");
            abort.abort();
        }
    }

    /// Charges an attempt that no longer has resources.
    pub(super) fn release(&mut self, now: Instant, run: u64) {
        if let Some(attempt) = self.running.get_mut(&run) {
            attempt.charge(now, &mut self.meter);
            attempt.reserved = Amount::default();
        }
    }

    pub(super) fn read_meter(&mut self, now: Instant, recorded: Option<Receipt>) -> Reading {
        let mut reserved = BTreeMap::<String, Amount>::new();
        for attempt in self.running.values_mut() {
            attempt.charge(now, &mut self.meter);
            let sum = reserved.entry(attempt.owner.clone()).or_default();
            *sum = sum.plus(attempt.reserved);
        }
        Reading { reserved, ..self.meter.read(self.generation, recorded) }
    }

    pub(super) fn end(&mut self, now: Instant, run: u64, salvage: Option<Salvage>) {
        self.release(now, run);
        let Some((attempt, salvage)) = self.running.remove(&run).zip(salvage) else { return };
        if self.stopped.len() >= RUNNING_MAX {
            self.stopped.pop_first();
        }
        // The probe would keep the spools beyond the attempt's task.
        let (duration, probe) = (now - attempt.started_at, Probe::default());
        self.stopped.insert(run, (Attempt { probe, ..attempt }, duration, salvage));
    }

    pub(super) fn inspect(&self, now: Instant, only: Option<BatchId>) -> Vec<(BatchId, u64, LiveAttempt)> {
        let selected = |it: &Attempt| only.is_none_or(|only| only == it.batch && !it.stop.is_requested());
        let describe = |(run, it): (&u64, &Attempt)| {
            let readings = it.probe.lock();
            let live = LiveAttempt {
                run: (self.generation, *run),
                attempt: it.ticket.attempt,
                age_us: (now - it.started_at).as_micros() as u64,
                usage: readings.usage,
                sizes: readings.output.as_ref().map(|output| output.sizes()),
            };
            (it.batch, it.index, live)
        };
        self.running.iter().filter(|(_, it)| selected(it)).map(describe).collect()
    }

    /// The caller has checked the permission for `batch`, so the attempt must belong to it.
    pub(super) fn output(&self, batch: BatchId, (generation, run): RunId) -> Option<Arc<dyn LiveOutput>> {
        let attempt =
            self.running.get(&run).filter(|it| it.batch == batch && generation == self.generation)?;
        attempt.probe.lock().output.clone()
    }

    /// Drops the `collected` attempts, and lists those that have stopped or are about to.
    pub(super) fn collect(
        &mut self,
        now: Instant,
        collected: &[RunId],
        is_waiting: impl Fn(BatchId) -> bool,
    ) -> Vec<Stopped> {
        let (generation, mut bytes) = (self.generation, 0);
        self.stopped.retain(|run, (.., salvage)| {
            salvage.has_changed().is_ok() && !collected.contains(&(generation, *run))
        });
        let describe = |run: &u64, it: &Attempt, is_transferring, end| Stopped {
            batch: it.batch,
            run: (generation, *run),
            index: it.index,
            ticket: it.ticket.clone(),
            age_ms: (now - it.started_at).as_millis() as u64,
            is_transferring,
            end,
        };
        let ended = self.stopped.iter().map(|(run, (it, duration, salvage))| {
            describe(run, it, is_waiting(it.batch), salvage.borrow().clone().map(|end| (*duration, end)))
        });
        let stopping = self.running.iter().filter(|(_, it)| it.stop.is_requested());
        let fits = |stopped: &Stopped| {
            bytes += size(stopped);
            bytes <= PAYLOAD_BYTES
        };
        ended.chain(stopping.map(|(run, it)| describe(run, it, false, None))).take_while(fits).collect()
    }
}
