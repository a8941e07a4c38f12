//! A node's readiness and its explanation, shared by everything that reports them.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use phalanx::{ClusterEvents, ClusterView, Control, DiscoveryView, Liveness, NodeStatus, Notice, Worker};
use phalanx_base::RosterState;
use phalanx_consensus::internal::Obstacle;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Operated;
use crate::discovery::errors;

/// Whether a node is ready to serve, with an explanation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the node is ready to serve.
    pub ready: bool,
    /// A human-readable description of the node's state. If it is not ready, this has the reason and the
    /// remedy.
    pub explanation: String,
    /// Whether the node has given up waiting for the expected number of control nodes.
    pub gave_up: bool,
}

impl Operated {
    /// Returns the node's current readiness. A control node is ready once its cluster has formed and it has
    /// synchronized jobs and labels with its peers. A new node that is to become a voter must also have
    /// become one. A worker is ready while a control node hosts it.
    #[must_use]
    pub fn readiness(&self) -> Readiness {
        let mut readiness = match self {
            Self::Control(control) => control_readiness(control),
            Self::Worker { worker, .. } => worker_readiness(worker),
        };
        // Notices do not affect readiness. A node whose store fails must keep serving its workers and jobs,
        // and its peers can still persist changes.
        for notice in self.notices() {
            readiness.explanation.push_str("; ");
            readiness.explanation.push_str(&notice.text);
        }
        readiness
    }
}

/// The interval for polling a worker's owner, because a change of owner emits no event on the worker.
const OWNER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A stream of the changes in a node's readiness.
pub struct ReadinessWatch {
    node: Operated,
    notices: watch::Receiver<Arc<[Notice]>>,
    source: Source,
    last: Option<Readiness>,
}

phalanx_base::opaque_debug!(ReadinessWatch);

/// The channels that report the changes on which a node's readiness depends.
enum Source {
    Control {
        formation: watch::Receiver<phalanx::Formation>,
        sync_state: watch::Receiver<phalanx::SyncState>,
        cluster: watch::Receiver<Arc<ClusterView>>,
        discovery: watch::Receiver<Arc<DiscoveryView>>,
        state: watch::Receiver<phalanx::StateStatus>,
    },
    Worker(ClusterEvents),
}

impl Operated {
    /// Returns a watcher for changes in the node's readiness.
    #[must_use]
    pub fn watch_readiness(&self) -> ReadinessWatch {
        let source = match self {
            Self::Control(control) => Source::Control {
                formation: control.formation(),
                sync_state: control.sync_state(),
                cluster: control.cluster(),
                discovery: control.discovery(),
                state: control.consensus().status_changes(),
            },
            Self::Worker { worker, .. } => Source::Worker(worker.subscribe()),
        };
        ReadinessWatch { node: self.clone(), notices: self.watch_notices(), source, last: None }
    }
}

impl ReadinessWatch {
    /// Returns the current readiness on the first call, and then waits for each change. Returns `None` once
    /// the node has stopped. Cancellation safe.
    pub async fn next(&mut self) -> Option<Readiness> {
        loop {
            let readiness = self.node.readiness();
            if self.last.as_ref() != Some(&readiness) {
                self.last = Some(readiness.clone());
                return Some(readiness);
            }
            tokio::select! {
                biased;
                Ok(()) = self.notices.changed() => {}
                changed = self.source.changed() => changed?,
            }
        }
    }
}

impl Source {
    /// Waits until the readiness may have changed. Returns `None` once the node has stopped.
    async fn changed(&mut self) -> Option<()> {
        match self {
            Self::Control { formation, sync_state, cluster, discovery, state } => tokio::select! {
                biased;
                // The formation channel closes once the cluster has formed, so only the cluster channel
                // signals that the node has stopped.
                Ok(()) = formation.changed() => Some(()),
                Ok(()) = sync_state.changed() => Some(()),
                Ok(()) = discovery.changed() => Some(()),
                Ok(()) = state.changed() => Some(()),
                changed = cluster.changed() => changed.ok(),
            },
            Self::Worker(events) => tokio::select! {
                biased;
                event = events.next() => event.map(|_| ()),
                () = sleep(OWNER_POLL_INTERVAL) => Some(()),
            },
        }
    }
}

fn control_readiness(control: &Control) -> Readiness {
    let formation = *control.formation().borrow();
    let gave_up = matches!(formation, phalanx::Formation::GaveUp { .. });
    if !formation.is_formed() {
        let mut explanation = formation.to_string();
        for problem in errors(control) {
            // Writing to a `String` cannot fail.
            let _ = write!(explanation, "; {problem}");
        }
        return Readiness { ready: false, explanation, gave_up };
    }
    let view = control.cluster().borrow().clone();
    let own = view.roster.entries().iter().find(|entry| entry.node == *control.id());
    if own.is_some_and(|own| matches!(own.state, RosterState::Draining | RosterState::Gone)) {
        let explanation = "leaving: handing over its workers to other control nodes".to_owned();
        return Readiness { ready: false, explanation, gave_up };
    }

    let state = control.consensus().local_status();
    if let Some(obstacle @ Obstacle::NoState) = state.obstacle {
        return Readiness { ready: false, explanation: format!("waiting: {obstacle}"), gave_up };
    }
    if state.awaits_vote {
        let explanation = "joining: waiting to become a voter; see `phalanx state`".to_owned();
        return Readiness { ready: false, explanation, gave_up };
    }

    let sync_state = *control.sync_state().borrow();
    if !sync_state.is_whole {
        let mut explanation =
            "starting: synchronizing jobs and labels with the other control nodes".to_owned();
        if let Some(problem) = sync_state.complaint() {
            // Writing to a `String` cannot fail.
            let _ = write!(explanation, "; {problem}");
        }
        return Readiness { ready: false, explanation, gave_up };
    }
    let alive = view.members.iter().filter(|member| member.liveness.is_alive()).count();
    let known = view.members.iter().filter(|member| is_counted(member.liveness)).count();
    let mut explanation = format!("serving: {alive} of {known} control nodes are alive");
    if !view.majority {
        explanation.push_str("; no majority: workers do not move until it is restored");
    }
    if let Some(problem) = sync_state.complaint() {
        // Writing to a `String` cannot fail.
        let _ = write!(explanation, "; {problem}");
    }
    Readiness { ready: true, explanation, gave_up }
}

fn worker_readiness(worker: &Worker) -> Readiness {
    let (status, owner) = (worker.status(), worker.owner());
    let ready = matches!(status, NodeStatus::Ready | NodeStatus::Standby) && owner.is_some();
    let explanation = match owner {
        Some(owner) => format!("{status}: hosted by {owner}"),
        None => format!(
            "{status}: looking for a control node to host this worker; check that discovery finds one"
        ),
    };
    Readiness { ready, explanation, gave_up: false }
}

/// Returns whether a member with this liveness counts toward the total from which a majority is computed.
fn is_counted(liveness: Liveness) -> bool {
    liveness != Liveness::Left
}
