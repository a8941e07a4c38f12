//! Decides which machines to start, drain and stop. This module has no clock and does no I/O.
//!
//! A worker is *unused* if it stays idle for `USED_WITHIN` although work is waiting, which suggests that the work cannot
//! run on this kind of workers. A batch is *held* while its results wait for disk space, and so is a worker that has only
//! items of such batches. A batch is *postponed* while a backoff keeps further workers from being started for it.

mod queue;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_base::NodeId;
use phalanx_base::sorted::{SharedSort, SortedMap};

pub(super) use queue::Status;

/// Maximum number of machines started in one round of provisioning. This limits what a misconfigured job can
/// cost before an operator notices it. It also limits the machines in a provider's queue.
const STARTS_MAX: usize = 4;

/// Maximum number of workers that are drained concurrently.
const DRAINS_MAX: usize = 32;

/// Maximum number of problems that the node's provisioning notice describes.
const PROBLEMS_MAX: usize = 3;

/// How long a worker may take to connect after `start`. A virtual machine needs minutes to boot.
const START_MAX: Duration = Duration::from_secs(10 * 60);

/// How long a worker may be disconnected before its machine is stopped: enough for a reboot.
const LOST_MAX: Duration = Duration::from_secs(5 * 60);

/// How long a worker may stay connected after `stop` before `stop` is run again.
const STOP_MAX: Duration = Duration::from_secs(2 * 60);

/// Backoff before another attempt to drain an idle worker whose replicas cannot move.
const PINNED_RETRY: Duration = Duration::from_secs(30);

/// How long a worker may stay idle while job instances are waiting for a worker. After that, the provisioner
/// assumes that those instances cannot use this kind of worker, and starts no more workers for them.
const USED_WITHIN: Duration = Duration::from_secs(60);

/// If a batch leaves a new temporary worker unused, it is postponed rather than given up, because that worker may have been
/// on a faulty host. These are the bounds of the delay, which doubles with each unused worker.
const UNUSED_RETRY_MIN: Duration = Duration::from_secs(60);
const UNUSED_RETRY_MAX: Duration = Duration::from_secs(30 * 60);

/// A worker counts as having left gracefully once it has been disconnected for this long without being listed as missing.
const LEFT_AFTER: Duration = Duration::from_secs(10);

/// The delay before the next start, after the provider has refused one because it is at a limit.
pub(super) const LIMIT_RETRY: Duration = Duration::from_secs(10);

/// The minimum and maximum number of workers, and how long one may be idle before it is stopped.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) min: usize,
    pub(super) max: usize,
    pub(super) idle: Duration,
}

/// The properties of a provider.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Traits {
    /// Whether the provider reports the [`Status`] of its machines.
    pub(super) has_status: bool,
    /// Whether the workers store no data, and may have a time limit.
    pub(super) is_temporary: bool,
}

/// A snapshot of the cluster state that provisioning decisions are based on.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    /// The provisioned workers that are connected.
    pub(super) workers: SortedMap<NodeId, WorkerSnapshot>,
    /// The provisioned workers that the cluster lists as missing, and whether each may hold replicas.
    pub(super) missing: SortedMap<NodeId, bool>,
    /// The machines that are recorded in the cluster state. Version 0.1.12 did not record the machines that it started.
    pub(super) recorded: BTreeSet<NodeId>,
    /// The number of job instances that are waiting for a worker.
    pub(super) waiting: usize,
    /// The number of items that are waiting for resources, by the name of each batch that has any.
    pub(super) batches: BTreeMap<String, u64>,
    /// The number of each batch's items that a new worker takes, if that is known.
    pub(super) slots: BTreeMap<String, u64>,
    /// The batches that a new worker may be unable to run. At first, only one worker is started for such a batch.
    pub(super) doubtful: BTreeSet<String>,
    /// Whether the scheduler of a batch has not responded.
    pub(super) has_unknown_demand: bool,
    /// The provider's latest report. The status of all other machines is unknown.
    pub(super) status: SortedMap<NodeId, Status>,
    /// The batches whose results wait for disk space. They are also among `batches`, without waiting items.
    pub(super) held_batches: BTreeSet<String>,
    /// The workers that have only items of the `held_batches`.
    pub(super) held_workers: BTreeSet<NodeId>,
    /// Whether every control node has listed its workers. Only then is a worker that disconnected abruptly certain to be in
    /// `missing`.
    pub(super) is_complete: bool,
    /// Whether the cluster has any data set.
    pub(super) has_sets: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerSnapshot {
    /// Whether the worker is idle. An idle worker has no batch items, runs no tasks except those of per-node
    /// jobs, and is not about to have one of its failed tasks restarted.
    pub(super) is_idle: bool,
    /// Whether an operator has made the worker refuse new tasks.
    pub(super) is_cordoned: bool,
    /// Whether a provisioner has drained the worker.
    pub(super) is_drained: bool,
    /// Whether the worker can store replicas.
    pub(super) has_data: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Order {
    Start(NodeId),
    /// Drain the worker, and stop its machine if that succeeds.
    Drain(NodeId),
    /// Make the worker accept tasks again after its drain was cancelled or failed.
    Resume(NodeId),
    /// Run `stop` again for a drained worker that is still connected.
    StopDrained(NodeId),
    /// Stop the machine of a temporary worker whose results wait for disk space. Its items run again later.
    StopHeld(NodeId),
    /// Stop the machine of a worker that is not connected.
    StopLost(NodeId),
    /// Remove a stopped machine's worker from the list of missing workers.
    Forget(NodeId),
}

#[derive(Debug)]
pub(super) struct Plan {
    limits: Limits,
    traits: Traits,
    /// The time since which no work has been waiting for a worker. `None` if some work is waiting, or may be.
    unneeded_since: Option<Instant>,
    machines: SortedMap<NodeId, Machine>,
    start_backoff: Backoff,
    /// The error of the last failed start. Cleared when a new worker connects or no more workers are needed.
    start_error: Option<String>,
    /// Whether `start_error` came from the provider's `start`. If so, the next successful `start` also clears the error.
    has_provider_failed: bool,
    /// The provider's reason, if it has refused the last start because of a limit.
    refusal: Option<String>,
    /// The number of waiting instances that more workers would not help.
    unplaceable: usize,
    /// For each batch, the time since which it has had waiting items, or `None` if more workers would not help it. A time
    /// in the future means that the batch is postponed until then.
    batches: SortedMap<String, Option<Instant>>,
    /// The length of the last postponement of each batch. A batch is postponed if it leaves a new temporary worker unused,
    /// or if workers are stopped while it is held.
    postponements: SortedMap<String, Duration>,
    /// The batches that kept waiting although a worker of this kind was idle.
    unused_by: BTreeSet<String>,
}

impl Plan {
    pub(super) fn new(limits: Limits, traits: Traits) -> Self {
        let (machines, batches, start_backoff) = Default::default();
        Self {
            limits,
            traits,
            unneeded_since: None,
            machines,
            start_backoff,
            start_error: None,
            has_provider_failed: false,
            refusal: None,
            unplaceable: 0,
            batches,
            postponements: SortedMap::new(),
            unused_by: BTreeSet::new(),
        }
    }

    pub(super) fn is_draining(&self, worker: &NodeId) -> bool {
        self.machines.get(worker).is_some_and(|machine| machine.state == State::Draining)
    }

    /// Describes the ongoing provisioning failures for the node's notice. Returns `None` if there are none.
    pub(super) fn problems(&self) -> Option<String> {
        let machine_errors = self.machines.values().filter_map(|machine| machine.error.as_deref());
        let mut problems = self.start_error.as_deref().into_iter().chain(machine_errors);
        let named = problems.by_ref().take(PROBLEMS_MAX).collect::<Vec<_>>().join("; ");
        match problems.count() {
            0 => Some(named).filter(|named| !named.is_empty()),
            more => Some(format!("{named}; and {more} more")),
        }
    }

    /// Returns whether a machine may exist and is this node's responsibility.
    pub(super) fn may_exist(&self, worker: &NodeId) -> bool {
        self.machines.get(worker).is_some_and(|machine| !matches!(machine.state, State::Stopped { .. }))
    }

    /// Discards what this control node knew before it took over provisioning, because another node may have
    /// stopped machines since. The next snapshot lists the machines again, with new timeouts.
    pub(super) fn handle_takeover(&mut self) {
        self.unneeded_since = None;
        self.machines.retain(|_, machine| matches!(machine.state, State::Stopped { .. }));
    }

    /// Stops tracking a machine that does not exist.
    pub(super) fn handle_removed(&mut self, worker: &NodeId) {
        self.machines.remove(worker);
    }

    /// Handles an operator's `node forget`. If the worker is not connected, its machine is stopped
    /// immediately, even if it may hold replicas.
    pub(super) fn handle_forgotten(&mut self, now: Instant, worker: &NodeId) {
        if let Some(machine) = self.machines.get_mut(worker)
            && !matches!(machine.state, State::Stopped { .. })
        {
            (machine.is_forgotten, machine.backoff) = (true, Backoff::default());
            if machine.state.is_expected() || matches!(machine.state, State::Lost { .. }) {
                machine.state = State::Lost { stop_at: now };
            }
        }
    }

    pub(super) fn handle_start_failed(&mut self, now: Instant, worker: &NodeId, error: &str) {
        // Several starts of the same round may fail. Increase the backoff only for the first of them.
        if self.start_backoff.is_over(now) {
            self.start_backoff.fail(now);
        }
        if let Some(machine) = self.machines.get_mut(worker) {
            machine.is_unproven = false;
        }
        self.start_error = Some(format!("cannot start the worker {worker}: {error}"));
        self.has_provider_failed = false;
    }

    /// Handles an error of the provider's `start`, as opposed to a machine that fails later.
    pub(super) fn handle_provider_failed(&mut self, now: Instant, worker: &NodeId, error: &str) {
        self.handle_start_failed(now, worker, error);
        self.has_provider_failed = true;
    }

    /// Handles a start that the provider has refused because it is at a limit. That is routine, so the backoff does not
    /// grow.
    pub(super) fn handle_at_limit(&mut self, now: Instant, worker: &NodeId, reason: &str) {
        self.handle_removed(worker);
        self.start_backoff.wait_until(now + LIMIT_RETRY);
        self.refusal = Some(reason.to_owned());
    }

    pub(super) fn handle_started(&mut self) {
        self.refusal = None;
        if std::mem::take(&mut self.has_provider_failed) {
            self.start_error = None;
        }
    }

    /// Postpones a worker's drain because its replicas cannot move to other workers. Returns `true` only the
    /// first time for this worker, so that the caller logs the postponement once.
    pub(super) fn handle_pinned(&mut self, now: Instant, worker: &NodeId) -> bool {
        let Some(machine) = self.machines.get_mut(worker) else { return false };
        machine.state = State::Serving { idle_since: Some(now) };
        machine.backoff.wait_until(now + PINNED_RETRY);
        !std::mem::replace(&mut machine.is_pinned, true)
    }

    /// Puts a worker back into service after a failed drain. The next drain is delayed by the maximum
    /// backoff, so that the worker accepts tasks most of the time.
    pub(super) fn handle_drain_failed(&mut self, now: Instant, worker: &NodeId) {
        if let Some(machine) = self.machines.get_mut(worker) {
            machine.state = State::Serving { idle_since: None };
            machine.backoff.wait_until(now + BACKOFF_MAX);
        }
    }

    pub(super) fn handle_stopped(&mut self, now: Instant, worker: &NodeId) {
        if let Some(machine) = self.machines.get_mut(worker) {
            let is_connected = !matches!(machine.state, State::Lost { .. });
            (machine.state, machine.error) = (State::Stopped { since: now, is_connected }, None);
        }
    }

    pub(super) fn handle_stop_failed(&mut self, now: Instant, worker: &NodeId, error: &str) {
        let Some(machine) = self.machines.get_mut(worker) else { return };
        match machine.state {
            // `node forget` is the operator's way out if `stop` keeps failing for a machine that no longer
            // exists.
            State::Lost { .. } if machine.is_forgotten => return self.handle_removed(worker),
            State::Lost { .. } => {}
            _ => machine.state = State::Serving { idle_since: None },
        }
        machine.backoff.fail(now);
        machine.error = Some(format!("cannot stop the worker {worker}: {error}"));
    }

    /// Returns the actions to take, such as starting or stopping machines, given a new snapshot of the
    /// cluster. `new_name` generates the names of new workers.
    pub(super) fn handle_snapshot(
        &mut self,
        now: Instant,
        snapshot: &Snapshot,
        new_name: impl FnMut() -> NodeId,
    ) -> Vec<Order> {
        self.update(now, snapshot);
        self.apply_status(now, snapshot);
        let is_unused = |since: Instant| now.saturating_duration_since(since) >= USED_WITHIN;
        let has_unused = self.usable().filter_map(Machine::idle_since).any(is_unused);
        self.unplaceable = if has_unused { snapshot.waiting } else { self.unplaceable.min(snapshot.waiting) };
        let needed = snapshot.waiting - self.unplaceable + self.needed_by_batches(now, snapshot);
        self.cancel_queued(now, needed > 0 || snapshot.has_unknown_demand);
        self.give_up_departed(now, snapshot, needed);
        let mut orders = self.maintain(now, snapshot);
        orders.extend(self.release_held(now, snapshot));
        orders.extend(self.scale_up(now, needed, new_name));
        orders.extend(if needed == 0 { self.scale_down(now) } else { self.retire_unused(now) });
        orders
    }

    /// Returns how many idle or starting workers the waiting batches need. A machine of unknown size may take one item or
    /// hundreds, and items may finish quickly. The result is therefore limited to the number of busy machines, so that each
    /// round at most doubles them. While few machines are busy, the limit is `first_round` instead.
    fn needed_by_batches(&mut self, now: Instant, snapshot: &Snapshot) -> usize {
        self.batches.retain(|batch, _| snapshot.batches.contains_key(batch));
        self.postponements.retain(|batch, _| snapshot.batches.contains_key(batch));
        self.unused_by.retain(|batch| snapshot.batches.contains_key(batch));
        let (mut workers, mut first_round, is_temporary) = (0.0, 1, self.traits.is_temporary);
        for (batch, waiting) in &snapshot.batches {
            let Some(since) = *self.batches.entry(batch.clone()).or_insert(Some(now)) else { continue };
            // If the workers are temporary, only a new one that stays idle shows that the batch cannot use this kind. An
            // older one may just have too little time left for an item.
            let is_new = |it: &Machine| it.connected_at >= Some(since) && it.connected_at == it.idle_since();
            if self.usable().any(|it| it.is_unused(now, since) && (!is_temporary || is_new(it))) {
                let retry_at = is_temporary.then(|| self.postpone(now, batch));
                self.batches.insert(batch.clone(), retry_at);
                self.unused_by.insert(batch.clone());
            } else if since <= now {
                let slots = snapshot.slots.get(batch);
                if slots.is_some()
                    && !snapshot.doubtful.contains(batch)
                    && !self.postponements.contains_key(batch)
                {
                    first_round = STARTS_MAX;
                }
                workers += *waiting as f64 / slots.map_or(1.0, |slots| *slots as f64);
            }
        }
        let busy = self.count(|state| state == State::Serving { idle_since: None });
        (workers.ceil() as usize).min(busy.max(first_round))
    }

    /// Postpones a batch, and returns the time at which it may get another worker. The delay doubles with each call.
    fn postpone(&mut self, now: Instant, batch: &str) -> Instant {
        let last = self.postponements.entry(batch.to_owned());
        now + *last.and_modify(|it| *it = UNUSED_RETRY_MAX.min(*it * 2)).or_insert(UNUSED_RETRY_MIN)
    }

    /// Makes the machines of workers that have left gracefully due to be stopped, if more workers are needed and the kind
    /// is at its maximum. In all other cases such a machine is kept until `LOST_MAX` has passed, because its worker may
    /// only be restarting.
    fn give_up_departed(&mut self, now: Instant, seen: &Snapshot, needed: usize) {
        let is_wanted = needed > 0 || self.available() < self.limits.min;
        if !seen.is_complete || !is_wanted || self.existing() < self.limits.max {
            return;
        }

        for (worker, machine) in &mut self.machines {
            if let State::Lost { stop_at } = &mut machine.state
                && !seen.missing.contains_key(worker)
                && *stop_at + LEFT_AFTER <= now + LOST_MAX
            {
                *stop_at = now.min(*stop_at);
            }
        }
    }

    /// Stops the temporary workers that have been held for as long as a worker may be idle.
    fn release_held(&mut self, now: Instant, seen: &Snapshot) -> Vec<Order> {
        let spare =
            if self.traits.is_temporary { self.available().saturating_sub(self.limits.min) } else { 0 };
        let mut orders = Vec::new();
        for (worker, machine) in &mut self.machines {
            let is_held =
                matches!(machine.state, State::Serving { .. }) && seen.held_workers.contains(worker);
            machine.held_since = is_held.then(|| machine.held_since.unwrap_or(now));

            let is_due = machine
                .held_since
                .is_some_and(|since| now.saturating_duration_since(since) >= self.limits.idle);
            if is_due && machine.backoff.is_over(now) && orders.len() < spare {
                orders.push(Order::StopHeld(worker.clone()));
            }
        }

        // Postpone the held batches. Without workers, a batch no longer learns that the disk is full, and would request new
        // workers at once.
        if !orders.is_empty() {
            for batch in &seen.held_batches {
                let retry_at = self.postpone(now, batch);
                self.batches.insert(batch.clone(), Some(retry_at));
            }
        }
        orders
    }

    /// Drains the temporary workers that waiting batches do not use, so that new ones replace them.
    fn retire_unused(&mut self, now: Instant) -> Vec<Order> {
        let since = self.batches.values().flatten().min().filter(|_| self.traits.is_temporary);
        let is_due = |it: &Machine| {
            since.is_some_and(|since| it.is_unused(now, *since)) && !it.is_cordoned && it.backoff.is_over(now)
        };
        self.machines.iter_mut().filter(|(_, machine)| is_due(machine)).take(DRAINS_MAX).map(drain).collect()
    }

    /// Returns the state of a machine that has just been requested.
    fn requested(&self, since: Instant) -> State {
        if self.traits.has_status { State::Queued { since } } else { State::Starting { since } }
    }

    fn count(&self, is_counted: impl Fn(State) -> bool) -> usize {
        self.machines.values().filter(|machine| is_counted(machine.state)).count()
    }

    /// Returns the machines that are not cordoned. An operator cordons a machine to keep new tasks off it.
    fn usable(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().filter(|machine| !machine.is_cordoned)
    }

    /// Counts the machines that accept tasks or are starting.
    fn available(&self) -> usize {
        self.count(|state| state.is_expected() || matches!(state, State::Serving { .. }))
    }

    /// Counts the machines that count toward the maximum.
    fn existing(&self) -> usize {
        self.count(|state| !matches!(state, State::Stopped { is_connected: false, .. }))
    }

    /// Updates the state of each machine from a survey.
    fn update(&mut self, now: Instant, seen: &Snapshot) {
        let lost = State::Lost { stop_at: now + LOST_MAX };
        let connected = seen.workers.iter().map(|(worker, seen)| (worker, &seen.has_data));
        for (worker, has_data) in connected.chain(&seen.missing) {
            self.machines.entry(worker.clone()).or_insert(Machine::new(lost, *has_data));
        }
        // Another control node started these machines, and they may have received replicas since.
        let requested = self.requested(now);
        for worker in &seen.recorded {
            self.machines.entry(worker.clone()).or_insert(Machine::new(requested, true));
        }
        let mut late = None;
        for (name, machine) in &mut self.machines {
            let worker = seen.workers.get(name);
            if let Some(worker) = worker {
                (machine.has_data, machine.is_forgotten) = (worker.has_data, false);
                (machine.is_cordoned, machine.has_ended) = (worker.is_cordoned, false);
                (machine.connected_at, machine.is_unproven) = (machine.connected_at.or(Some(now)), false);
                match machine.state {
                    state if state.is_expected() => {
                        (self.start_backoff, self.start_error) = Default::default()
                    }
                    State::Lost { .. } => machine.error = None,
                    State::Serving { .. } if !worker.is_idle => machine.error = None,
                    _ => {}
                }
            }
            machine.state = match (machine.state, worker) {
                (State::Stopped { since, .. }, _) => State::Stopped { since, is_connected: worker.is_some() },
                (State::Draining, Some(_)) => State::Draining,
                (_, Some(worker)) => {
                    State::Serving { idle_since: worker.is_idle.then(|| machine.idle_since().unwrap_or(now)) }
                }
                (State::Starting { since }, None) if now.saturating_duration_since(since) >= START_MAX => {
                    late = Some(name.clone());
                    State::Lost { stop_at: now }
                }
                // The worker connected and died between two surveys.
                (state, None) if state.is_expected() && seen.missing.contains_key(name) => {
                    machine.has_data |= seen.missing[name];
                    lost
                }
                (state @ (State::Queued { .. } | State::Starting { .. } | State::Lost { .. }), None) => state,
                (_, None) if machine.is_forgotten => State::Lost { stop_at: now },
                (_, None) => lost,
            };
        }
        if let Some(worker) = late {
            let error = format!("it did not connect within {} minutes", START_MAX.as_secs() / 60);
            self.handle_start_failed(now, &worker, &error);
        }
    }

    /// Returns the actions that individual machines need regardless of the demand for workers, such as
    /// stopping a lost machine. Also forgets machines that are gone.
    fn maintain(&mut self, now: Instant, seen: &Snapshot) -> Vec<Order> {
        let (mut orders, may_lose_data) = (Vec::new(), seen.has_sets && !self.traits.is_temporary);
        self.machines.retain(|worker, machine| {
            let is_overdue = |since| now.saturating_duration_since(since) >= STOP_MAX;
            match machine.state {
                State::Serving { .. } if seen.workers.get(worker).is_some_and(|seen| seen.is_drained) => {
                    orders.push(Order::Resume(worker.clone()));
                }
                State::Lost { stop_at } if stop_at <= now && machine.backoff.is_over(now) => {
                    if machine.has_data && may_lose_data && !machine.is_forgotten {
                        machine.error = Some(format!(
                            "the worker {worker} is not connected and may hold the only replica of some data: bring it back, or run `phalanx node forget {worker}` to stop its machine"
                        ));
                    } else {
                        orders.push(Order::StopLost(worker.clone()));
                    }
                }
                State::Stopped { since, is_connected: true } if is_overdue(since) => {
                    orders.push(Order::StopDrained(worker.clone()));
                }
                State::Stopped { is_connected: false, .. } if seen.missing.contains_key(worker) => {
                    orders.push(Order::Forget(worker.clone()));
                }
                State::Stopped { since, is_connected: false } => return !is_overdue(since),
                _ => {}
            }
            true
        });
        orders
    }

    fn scale_up(&mut self, now: Instant, needed: usize, mut new_name: impl FnMut() -> NodeId) -> Vec<Order> {
        // Assume that each starting or idle worker will take one of the waiting instances.
        let is_free =
            |state: State| state.is_expected() || matches!(state, State::Serving { idle_since: Some(_) });
        let free = self.usable().filter(|machine| is_free(machine.state)).count();
        let mut wanted = needed.saturating_sub(free).max(self.limits.min.saturating_sub(self.available()));
        if wanted == 0 && self.count(State::is_expected) == 0 {
            self.start_error = None;
        }
        if wanted == 0 {
            self.refusal = None;
        }
        // Cancelling a drain is cheaper than starting a machine.
        for machine in
            self.machines.values_mut().filter(|machine| machine.state == State::Draining).take(wanted)
        {
            machine.state = State::Serving { idle_since: Some(now) };
            wanted -= 1;
        }
        if !self.start_backoff.is_over(now) {
            return Vec::new();
        }
        let existing = self.existing();
        let queued = self.count(|state| matches!(state, State::Queued { .. }));
        let count =
            wanted.min(self.limits.max.saturating_sub(existing)).min(STARTS_MAX.saturating_sub(queued));
        let start = |_| {
            let name = new_name();
            self.machines.insert(
                name.clone(),
                Machine { is_unproven: true, ..Machine::new(self.requested(now), false) },
            );
            Order::Start(name)
        };
        (0..count).map(start).collect()
    }

    /// Drains the workers that have been idle longest.
    fn scale_down(&mut self, now: Instant) -> Vec<Order> {
        let spare = self.available().saturating_sub(self.limits.min);
        let count = spare.min(DRAINS_MAX.saturating_sub(self.count(|state| state == State::Draining)));
        let is_expired = |since| now.saturating_duration_since(since) >= self.limits.idle;
        // While a batch is postponed, drain an unused worker that has never been busy without waiting for the idle limit.
        let is_futile = |it: &Machine| {
            !self.postponements.is_empty()
                && it.connected_at.is_some_and(|at| it.idle_since() == Some(at) && it.is_unused(now, at))
        };
        let is_due = |it: &Machine| {
            (it.idle_since().is_some_and(is_expired) || is_futile(it)) && it.backoff.is_over(now)
        };
        let mut due: Vec<_> = self.machines.iter_mut().filter(|(_, machine)| is_due(machine)).collect();
        due.shared_sort_by_key(|(_, machine)| machine.idle_since());
        due.into_iter().take(count).map(drain).collect()
    }
}

fn drain((worker, machine): (&NodeId, &mut Machine)) -> Order {
    machine.state = State::Draining;
    Order::Drain(worker.clone())
}

// The lifecycle of one provisioned machine.

/// The initial backoff after a failure. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The provider has not yet reported that the machine is running. This state has no timeout.
    Queued { since: Instant },
    /// The provisioner's `start` program has run, and the worker has not connected yet.
    Starting { since: Instant },
    /// The worker takes tasks.
    Serving { idle_since: Option<Instant> },
    /// The worker is being drained, and its machine will be stopped afterwards.
    Draining,
    /// The worker has disconnected, or never connected. The machine may still exist.
    Lost { stop_at: Instant },
    /// The `stop` command for the machine has succeeded. The machine is tracked for a while longer, because
    /// its worker may linger in the cluster's node lists.
    Stopped { since: Instant, is_connected: bool },
}

impl State {
    /// Returns whether the worker has yet to connect.
    fn is_expected(self) -> bool {
        matches!(self, Self::Queued { .. } | Self::Starting { .. })
    }
}

#[derive(Debug)]
struct Machine {
    state: State,
    /// When this node first saw the worker connected.
    connected_at: Option<Instant>,
    /// Since when the worker has had only items whose results wait for disk space.
    held_since: Option<Instant>,
    /// Whether the worker is known never to have connected. If the machine ends while this is set, that counts as a failed
    /// start.
    is_unproven: bool,
    /// Whether the provider has reported the machine's end.
    has_ended: bool,
    /// The provider's reason, once it has reported the machine as pending.
    pending_reason: Option<String>,
    /// Whether the machine's disk may hold replicas.
    has_data: bool,
    /// Whether an operator has run `node forget` on the worker since it was last connected.
    is_forgotten: bool,
    /// Whether an operator has made the worker refuse new tasks.
    is_cordoned: bool,
    /// Whether the worker's last drain was postponed because its replicas could not move.
    is_pinned: bool,
    /// Delays the next attempt to drain or stop the machine.
    backoff: Backoff,
    /// The reason why the machine could not be stopped.
    error: Option<String>,
}

impl Machine {
    fn new(state: State, has_data: bool) -> Self {
        Self {
            state,
            connected_at: None,
            held_since: None,
            is_unproven: false,
            has_ended: false,
            pending_reason: None,
            has_data,
            is_forgotten: false,
            is_cordoned: false,
            is_pinned: false,
            backoff: Backoff::default(),
            error: None,
        }
    }

    /// Returns whether the worker has stayed idle although work has waited since `waits_since`.
    fn is_unused(&self, now: Instant, waits_since: Instant) -> bool {
        self.idle_since()
            .is_some_and(|since| now.saturating_duration_since(since.max(waits_since)) >= USED_WITHIN)
    }

    fn idle_since(&self) -> Option<Instant> {
        match self.state {
            State::Serving { idle_since } => idle_since,
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
struct Backoff {
    failures: u32,
    until: Option<Instant>,
}

impl Backoff {
    fn fail(&mut self, now: Instant) {
        self.wait_until(now + BACKOFF_MIN.saturating_mul(1 << self.failures.min(10)).min(BACKOFF_MAX));
        self.failures = self.failures.saturating_add(1);
    }

    fn wait_until(&mut self, until: Instant) {
        self.until = Some(until);
    }

    fn is_over(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }
}
