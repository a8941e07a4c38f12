//! The parent's checks for the optional scenarios (`--with`).
//!
//! Each scenario has a module in four places: `protocol` defines its messages, `node/scenarios` implements it
//! on the nodes, this directory checks its results, and `demo/scenarios` drives it. A scenario also has a
//! `Scenario` variant in the options, and a section in the report.
//!
//! The WebAssembly and container scenarios consist of operations. Each worker runs one operation of each kind
//! at a time. The operations are sent through the control nodes in turn, and the parent checks every outcome.

mod containers;
#[cfg(all(feature = "docker", unix))]
mod daemon;
#[cfg(not(all(feature = "docker", unix)))]
#[path = "no_daemon.rs"]
mod daemon;
mod data;
mod guest;
mod jobs;
mod modules;
mod topics;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::cluster::ClusterState;
use crate::protocol::{Operation, Outcome};

pub(crate) use containers::{Containers, ContainersReport};
pub(crate) use daemon::Daemon;
pub(crate) use data::{Data, DataReport};
pub(crate) use guest::make as make_guest;
pub(crate) use jobs::{DESIRED, Job, JobsReport};
pub(crate) use modules::{Modules, ModulesReport};
pub(crate) use topics::{Fleet, Topics, TopicsReport};

/// How long after a kill a failure is attributed to it. Longer than the guaranteed recovery times, to allow
/// for slow machines.
const KILL_GRACE: Duration = Duration::from_secs(15);

/// An operation, with the worker to run it on and the control node to send it through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) number: u64,
    pub(crate) control: String,
    pub(crate) worker: String,
    pub(crate) operation: Operation,
}

/// The presumed cause of a failed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A node was killed or frozen during the operation, or shortly before it.
    ByKill,
    /// No killed or frozen node explains the failure.
    Unexplained,
}

struct InFlight {
    assignment: Assignment,
    since: Instant,
}

/// Schedules the WebAssembly and container operations, and passes their outcomes to the scenarios' checks.
#[derive(Default)]
pub(crate) struct Operations {
    pub(crate) modules: Option<Modules>,
    pub(crate) containers: Option<Containers>,
    /// The error messages of the unexplained failures, newest last.
    pub(crate) errors: Vec<String>,
    in_flight: BTreeMap<u64, InFlight>,
    next: u64,
    killed_at: Option<Instant>,
}

impl Operations {
    /// Records that a node was killed or frozen, so that failures around this time are expected.
    pub(crate) fn killed(&mut self, now: Instant) {
        self.killed_at = Some(now);
    }

    /// Abandons the operations that run on or through `node`, since no result will arrive for them.
    pub(crate) fn node_lost(&mut self, node: &str) {
        self.in_flight
            .retain(|_, pending| pending.assignment.control != node && pending.assignment.worker != node);
    }

    /// Stops starting operations, except those that each worker needs for its final check.
    pub(crate) fn close(&mut self) {
        if let Some(modules) = &mut self.modules {
            modules.is_closing = true;
        }
        if let Some(containers) = &mut self.containers {
            containers.is_closing = true;
        }
    }

    /// Returns whether every live worker has completed all steps. Once `close` has been called, each worker
    /// must also have completed its final check.
    pub(crate) fn is_done(&self, cluster: &ClusterState) -> bool {
        cluster.workers.iter().all(|worker| {
            self.modules.as_ref().is_none_or(|modules| modules.is_done(worker))
                && self.containers.as_ref().is_none_or(|containers| containers.is_done(worker))
        })
    }

    /// Returns whether no operation is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the operations to start now, and records them as in flight.
    pub(crate) fn begin(&mut self, cluster: &ClusterState, now: Instant) -> Vec<Assignment> {
        let controls: Vec<&String> = cluster.available_controls().collect();
        let mut all = Vec::new();
        if controls.is_empty() {
            return all;
        }
        for worker in cluster.workers.iter().filter(|worker| cluster.host(worker).is_some()) {
            let module = self.modules.as_mut().filter(|_| !is_busy(&self.in_flight, worker, is_module));
            let module = module.and_then(|modules| modules.next(worker)).map(Operation::Module);
            let container =
                self.containers.as_mut().filter(|_| !is_busy(&self.in_flight, worker, is_container));
            let container =
                container.and_then(|containers| containers.next(worker)).map(Operation::Container);
            for operation in module.into_iter().chain(container) {
                self.next += 1;
                let control = controls[self.next as usize % controls.len()].clone();
                let assignment = Assignment { number: self.next, control, worker: worker.clone(), operation };
                self.in_flight.insert(self.next, InFlight { assignment: assignment.clone(), since: now });
                all.push(assignment);
            }
        }
        all
    }

    /// Handles a control node's result for operation `number`.
    pub(crate) fn handle(&mut self, number: u64, result: Result<Outcome, String>, cluster: &ClusterState) {
        let Some(InFlight { assignment, since }) = self.in_flight.remove(&number) else { return };
        let was_near = self.killed_at.is_some_and(|at| at + KILL_GRACE >= since);
        let explained = !cluster.workers.contains(&assignment.worker) || was_near;
        let result = result.map_err(|error| {
            if explained {
                return Failure::ByKill;
            }
            self.errors.push(format!(
                "an operation on {} through {} failed: {error}",
                assignment.worker, assignment.control
            ));
            Failure::Unexplained
        });
        match (assignment.operation, result) {
            (Operation::Module(operation), result) => {
                let result = result.and_then(|outcome| match outcome {
                    Outcome::Module(outcome) => Ok(outcome),
                    Outcome::Container(_) => Err(Failure::Unexplained),
                });
                if let Some(modules) = &mut self.modules {
                    modules.handle(&assignment.worker, &operation, result);
                }
            }
            (Operation::Container(operation), result) => {
                let result = result.and_then(|outcome| match outcome {
                    Outcome::Container(outcome) => Ok(outcome),
                    Outcome::Module(_) => Err(Failure::Unexplained),
                });
                if let Some(containers) = &mut self.containers {
                    containers.handle(&assignment.worker, &operation, result);
                }
            }
        }
    }
}

fn is_module(operation: &Operation) -> bool {
    matches!(operation, Operation::Module(_))
}

fn is_container(operation: &Operation) -> bool {
    matches!(operation, Operation::Container(_))
}

fn is_busy(in_flight: &BTreeMap<u64, InFlight>, worker: &str, is_kind: fn(&Operation) -> bool) -> bool {
    in_flight
        .values()
        .any(|pending| pending.assignment.worker == worker && is_kind(&pending.assignment.operation))
}
