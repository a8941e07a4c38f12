//! The parent's checks for the optional scenarios (`--with`).
//!
//! Each scenario has a file of the same name in four places: `protocol` defines its messages,
//! `node/scenarios` implements it on the nodes, this directory checks its results, and `demo/scenarios`
//! drives it. It also has a `Scenario` variant in the options, and a section in the report.
//!
//! The WebAssembly and container scenarios consist of operations. Each worker runs one operation of each kind
//! at a time. The operations are sent through the control nodes in turn, and the parent checks every outcome.

#[cfg(all(feature = "docker", unix))]
mod archive;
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

use crate::cluster::Board;
use crate::protocol::{Errand, Outcome};

pub(crate) use containers::{Containers, ContainersFound};
pub(crate) use daemon::Daemon;
pub(crate) use data::{Data, DataFound};
pub(crate) use guest::make as make_guest;
pub(crate) use jobs::{DESIRED, Job, JobsFound};
pub(crate) use modules::{Modules, ModulesFound};
pub(crate) use topics::{Fleet, Topics, TopicsFound};

/// How long after a kill a failure is attributed to it. Longer than the guaranteed recovery times, to allow
/// for slow machines.
const SHADOW: Duration = Duration::from_secs(15);

/// An operation, with the worker to run it on and the control node to send it through.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) number: u64,
    pub(crate) control: String,
    pub(crate) worker: String,
    pub(crate) errand: Errand,
}

/// The presumed cause of a failed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A node was killed or frozen during the operation, or shortly before it.
    ByKill,
    /// No killed or frozen node explains the failure.
    Unexplained,
}

struct Flight {
    sent: Sent,
    since: Instant,
}

/// Schedules the WebAssembly and container operations, and passes their outcomes to the scenarios' checks.
#[derive(Default)]
pub(crate) struct Errands {
    pub(crate) modules: Option<Modules>,
    pub(crate) containers: Option<Containers>,
    /// The error messages of the unexplained failures, newest last.
    pub(crate) complaints: Vec<String>,
    flights: BTreeMap<u64, Flight>,
    next: u64,
    killed_at: Option<Instant>,
}

impl Errands {
    /// Records that a node was killed or frozen, so that failures around this time are expected.
    pub(crate) fn killed(&mut self, now: Instant) {
        self.killed_at = Some(now);
    }

    /// Abandons the operations that run on or through `node`, since no result will arrive for them.
    pub(crate) fn node_lost(&mut self, node: &str) {
        self.flights.retain(|_, flight| flight.sent.control != node && flight.sent.worker != node);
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

    /// Returns whether every live worker has completed all steps and, after `close`, its final check.
    pub(crate) fn is_done(&self, board: &Board) -> bool {
        board.workers.iter().all(|worker| {
            self.modules.as_ref().is_none_or(|modules| modules.is_done(worker))
                && self.containers.as_ref().is_none_or(|containers| containers.is_done(worker))
        })
    }

    /// Returns whether no operation is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.flights.is_empty()
    }

    /// Returns the operations to start now, and records them as in flight.
    pub(crate) fn begin(&mut self, board: &Board, now: Instant) -> Vec<Sent> {
        let controls: Vec<&String> = board.fit_controls().collect();
        let mut all = Vec::new();
        if controls.is_empty() {
            return all;
        }
        for worker in board.workers.iter().filter(|worker| board.host(worker).is_some()) {
            let module = self.modules.as_mut().filter(|_| !is_busy(&self.flights, worker, is_module));
            let module = module.and_then(|modules| modules.next(worker)).map(Errand::Module);
            let container =
                self.containers.as_mut().filter(|_| !is_busy(&self.flights, worker, is_container));
            let container = container.and_then(|containers| containers.next(worker)).map(Errand::Container);
            for errand in module.into_iter().chain(container) {
                self.next += 1;
                let control = controls[self.next as usize % controls.len()].clone();
                let sent = Sent { number: self.next, control, worker: worker.clone(), errand };
                self.flights.insert(self.next, Flight { sent: sent.clone(), since: now });
                all.push(sent);
            }
        }
        all
    }

    /// Handles a control node's result for operation `number`.
    pub(crate) fn handle(&mut self, number: u64, result: Result<Outcome, String>, board: &Board) {
        let Some(Flight { sent, since }) = self.flights.remove(&number) else { return };
        let was_near = self.killed_at.is_some_and(|at| at + SHADOW >= since);
        let explained = !board.workers.contains(&sent.worker) || was_near;
        let result = result.map_err(|error| {
            if explained {
                return Failure::ByKill;
            }
            self.complaints
                .push(format!("an operation on {} through {} failed: {error}", sent.worker, sent.control));
            Failure::Unexplained
        });
        match (sent.errand, result) {
            (Errand::Module(errand), result) => {
                let result = result.and_then(|outcome| match outcome {
                    Outcome::Module(outcome) => Ok(outcome),
                    Outcome::Container(_) => Err(Failure::Unexplained),
                });
                if let Some(modules) = &mut self.modules {
                    modules.handle(&sent.worker, &errand, result);
                }
            }
            (Errand::Container(errand), result) => {
                let result = result.and_then(|outcome| match outcome {
                    Outcome::Container(outcome) => Ok(outcome),
                    Outcome::Module(_) => Err(Failure::Unexplained),
                });
                if let Some(containers) = &mut self.containers {
                    containers.handle(&sent.worker, &errand, result);
                }
            }
        }
    }
}

fn is_module(errand: &Errand) -> bool {
    matches!(errand, Errand::Module(_))
}

fn is_container(errand: &Errand) -> bool {
    matches!(errand, Errand::Container(_))
}

fn is_busy(flights: &BTreeMap<u64, Flight>, worker: &str, of: fn(&Errand) -> bool) -> bool {
    flights.values().any(|flight| flight.sent.worker == worker && of(&flight.sent.errand))
}
