//! Decides which machines are started, drained and stopped. It has no clock and no I/O.

mod machine;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use phalanx::NodeId;

use crate::config::ProvisionLimits as Limits;
use machine::{BACKOFF_MAX, Backoff, Machine, State};

/// How many machines are started per survey: a mistake in a job should cost little before a person sees it.
const STARTS_MAX: usize = 4;

/// How many workers are drained at a time.
const DRAINS_MAX: usize = 32;

/// How many machines are remembered from the events of other control nodes.
const FOLLOWED_MAX: usize = 100_000;

/// How many problems the notice describes.
const PROBLEMS_MAX: usize = 3;

/// How long a worker may take to connect after `start`: a virtual machine takes minutes.
const START_MAX: Duration = Duration::from_secs(10 * 60);

/// How long a worker may be disconnected before its machine is stopped: enough for a reboot.
const LOST_MAX: Duration = Duration::from_secs(5 * 60);

/// How long a worker may stay connected after `stop` before that runs again.
const STOP_MAX: Duration = Duration::from_secs(2 * 60);

/// How long an idle worker whose replicas cannot move is left alone.
const PINNED_RETRY: Duration = Duration::from_secs(30);

/// Instances that still wait while a worker has been idle for this long cannot use it, so more workers of its kind do not help.
const USED_WITHIN: Duration = Duration::from_secs(60);

/// A survey of the cluster.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    /// The provisioned workers that are connected.
    pub(super) workers: BTreeMap<NodeId, SeenWorker>,
    /// The provisioned workers that the cluster lists as missing, and whether each may hold replicas.
    pub(super) missing: BTreeMap<NodeId, bool>,
    /// How many instances of jobs wait for a worker.
    pub(super) waiting: usize,
    /// Whether the cluster has any data set.
    pub(super) has_sets: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct SeenWorker {
    /// Whether it runs no task but those of per-node jobs, and no task that failed there is about to restart.
    pub(super) is_idle: bool,
    /// Whether an operator has made it refuse tasks.
    pub(super) is_cordoned: bool,
    /// Whether a provisioner has drained it.
    pub(super) is_drained: bool,
    /// Whether it can store replicas.
    pub(super) has_data: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Order {
    Start(NodeId),
    /// Drain the worker, and stop its machine if that succeeds.
    Drain(NodeId),
    /// Make a worker ready whose drain was cancelled or has failed.
    Resume(NodeId),
    /// Stop the machine of a drained worker again.
    StopDrained(NodeId),
    /// Stop the machine of a worker that is not connected.
    StopLost(NodeId),
    /// Remove a stopped machine's worker from the list of missing workers.
    Forget(NodeId),
}

#[derive(Debug)]
pub(super) struct Plan {
    limits: Limits,
    machines: BTreeMap<NodeId, Machine>,
    start_backoff: Backoff,
    /// Why the last start failed, until a worker connects or none is wanted.
    start_error: Option<String>,
    /// How many of the waiting instances are not helped by more workers.
    helpless: usize,
}

impl Plan {
    pub(super) fn new(limits: Limits) -> Self {
        let start_backoff = Backoff::default();
        Self { limits, machines: BTreeMap::new(), start_backoff, start_error: None, helpless: 0 }
    }

    pub(super) fn is_draining(&self, worker: &NodeId) -> bool {
        self.machines.get(worker).is_some_and(|machine| machine.state == State::Draining)
    }

    /// The failures that last, for the node's notice.
    pub(super) fn problems(&self) -> Option<String> {
        let of_machines = self.machines.values().filter_map(|machine| machine.error.as_deref());
        let mut problems = self.start_error.as_deref().into_iter().chain(of_machines);
        let named = problems.by_ref().take(PROBLEMS_MAX).collect::<Vec<_>>().join("; ");
        match problems.count() {
            0 => Some(named).filter(|named| !named.is_empty()),
            more => Some(format!("{named}; and {more} more")),
        }
    }

    /// This control node begins to act. It has not watched the workers, so every timeout starts over.
    pub(super) fn handle_takeover(&mut self, now: Instant) {
        for machine in self.machines.values_mut() {
            machine.state = match machine.state {
                State::Starting { .. } => State::Starting { since: now },
                stopped @ State::Stopped { .. } => stopped,
                _ => State::Lost { stop_at: now + LOST_MAX },
            };
        }
    }

    /// Another control node has started a machine, which may be given replicas without this node noticing.
    pub(super) fn handle_started_elsewhere(&mut self, now: Instant, worker: NodeId) {
        if self.machines.len() < FOLLOWED_MAX {
            self.machines.entry(worker).or_insert(Machine::new(State::Starting { since: now }, true));
        }
    }

    /// The machine does not exist, or is not this node's concern any more.
    pub(super) fn handle_removed(&mut self, worker: &NodeId) {
        self.machines.remove(worker);
    }

    /// An operator says that a worker will not come back. If it is not connected, its machine is stopped at once, whatever it holds.
    pub(super) fn handle_forgotten(&mut self, now: Instant, worker: &NodeId) {
        if let Some(machine) = self.machines.get_mut(worker)
            && !matches!(machine.state, State::Stopped { .. })
        {
            (machine.is_forgotten, machine.backoff) = (true, Backoff::default());
            if matches!(machine.state, State::Starting { .. } | State::Lost { .. }) {
                machine.state = State::Lost { stop_at: now };
            }
        }
    }

    pub(super) fn handle_start_failed(&mut self, now: Instant, worker: &NodeId, error: &str) {
        self.start_backoff.fail(now);
        self.start_error = Some(format!("cannot start the worker {worker}: {error}"));
    }

    /// A drain was not begun, because the worker's replicas cannot move. Returns whether that is new.
    pub(super) fn handle_pinned(&mut self, now: Instant, worker: &NodeId) -> bool {
        let Some(machine) = self.machines.get_mut(worker) else { return false };
        machine.state = State::Serving { idle_since: Some(now) };
        machine.backoff.wait_until(now + PINNED_RETRY);
        !std::mem::replace(&mut machine.is_pinned, true)
    }

    /// The worker may not be removed. The long delay keeps it available most of the time.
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
            // The operator's way out if `stop` fails for a machine that no longer exists.
            State::Lost { .. } if machine.is_forgotten => return self.handle_removed(worker),
            State::Lost { .. } => {}
            _ => machine.state = State::Serving { idle_since: None },
        }
        machine.backoff.fail(now);
        machine.error = Some(format!("cannot stop the worker {worker}: {error}"));
    }

    /// Decides what to do after a survey. `new_name` names new workers.
    pub(super) fn handle_seen(
        &mut self,
        now: Instant,
        seen: &Seen,
        new_name: impl FnMut() -> NodeId,
    ) -> Vec<Order> {
        self.update(now, seen);
        let mut orders = self.tend(now, seen);
        let is_unused = |since: Instant| now.saturating_duration_since(since) >= USED_WITHIN;
        let has_unused = self.usable().filter_map(Machine::idle_since).any(is_unused);
        self.helpless = if has_unused { seen.waiting } else { self.helpless.min(seen.waiting) };
        let needed = seen.waiting - self.helpless;
        orders.extend(self.scale_up(now, needed, new_name));
        if needed == 0 {
            orders.extend(self.scale_down(now));
        }
        orders
    }

    fn count(&self, is_counted: impl Fn(State) -> bool) -> usize {
        self.machines.values().filter(|machine| is_counted(machine.state)).count()
    }

    /// The machines that an operator has not excluded from new tasks.
    fn usable(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().filter(|machine| !machine.is_cordoned)
    }

    /// The machines that take tasks, or are about to.
    fn available(&self) -> usize {
        self.count(|state| matches!(state, State::Starting { .. } | State::Serving { .. }))
    }

    /// Brings the state of each machine in line with the survey.
    fn update(&mut self, now: Instant, seen: &Seen) {
        let lost = State::Lost { stop_at: now + LOST_MAX };
        let connected = seen.workers.iter().map(|(worker, seen)| (worker, &seen.has_data));
        for (worker, has_data) in connected.chain(&seen.missing) {
            self.machines.entry(worker.clone()).or_insert(Machine::new(lost, *has_data));
        }
        let mut late = None;
        for (name, machine) in &mut self.machines {
            let worker = seen.workers.get(name);
            if let Some(worker) = worker {
                (machine.has_data, machine.is_forgotten) = (worker.has_data, false);
                machine.is_cordoned = worker.is_cordoned;
                match machine.state {
                    State::Starting { .. } => (self.start_backoff, self.start_error) = Default::default(),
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
                // It connected and died between two surveys.
                (State::Starting { .. }, None) if seen.missing.contains_key(name) => {
                    machine.has_data |= seen.missing[name];
                    lost
                }
                (state @ (State::Starting { .. } | State::Lost { .. }), None) => state,
                (_, None) if machine.is_forgotten => State::Lost { stop_at: now },
                (_, None) => lost,
            };
        }
        if let Some(worker) = late {
            let error = format!("it did not connect within {} minutes", START_MAX.as_secs() / 60);
            self.handle_start_failed(now, &worker, &error);
        }
    }

    /// The orders that concern single machines, whatever the demand.
    fn tend(&mut self, now: Instant, seen: &Seen) -> Vec<Order> {
        let mut orders = Vec::new();
        self.machines.retain(|worker, machine| {
            let is_overdue = |since| now.saturating_duration_since(since) >= STOP_MAX;
            match machine.state {
                State::Serving { .. } if seen.workers.get(worker).is_some_and(|seen| seen.is_drained) => {
                    orders.push(Order::Resume(worker.clone()));
                }
                State::Lost { stop_at } if stop_at <= now && machine.backoff.is_over(now) => {
                    if machine.has_data && seen.has_sets && !machine.is_forgotten {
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
        // Each worker that is starting or idle takes one of the waiting instances.
        let is_free =
            |state| matches!(state, State::Starting { .. } | State::Serving { idle_since: Some(_) });
        let free = self.usable().filter(|machine| is_free(machine.state)).count();
        let mut wanted = needed.saturating_sub(free).max(self.limits.min.saturating_sub(self.available()));
        if wanted == 0 && self.count(|state| matches!(state, State::Starting { .. })) == 0 {
            self.start_error = None;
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
        let existing = self.count(|state| !matches!(state, State::Stopped { is_connected: false, .. }));
        let start = |_| {
            let name = new_name();
            self.machines.insert(name.clone(), Machine::new(State::Starting { since: now }, false));
            Order::Start(name)
        };
        (0..wanted.min(self.limits.max.saturating_sub(existing)).min(STARTS_MAX)).map(start).collect()
    }

    /// Drains the workers that have been idle longest.
    fn scale_down(&mut self, now: Instant) -> Vec<Order> {
        let spare = self.available().saturating_sub(self.limits.min);
        let count = spare.min(DRAINS_MAX.saturating_sub(self.count(|state| state == State::Draining)));
        let is_expired = |since| now.saturating_duration_since(since) >= self.limits.idle;
        let is_due =
            |machine: &Machine| machine.idle_since().is_some_and(is_expired) && machine.backoff.is_over(now);
        let mut due: Vec<_> = self.machines.iter_mut().filter(|(_, machine)| is_due(machine)).collect();
        due.sort_by_key(|(_, machine)| machine.idle_since());
        let drain = |(worker, machine): (&NodeId, &mut Machine)| {
            machine.state = State::Draining;
            Order::Drain(worker.clone())
        };
        due.into_iter().take(count).map(drain).collect()
    }
}
