//! Waits until a node is ready to serve, or until it is clear why it is not.
//!
//! A node never stops looking for its cluster. But an application that has just started one still needs to
//! learn of a wrong secret or address.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeStatus;
#[cfg(feature = "control")]
use phalanx_consensus::internal::Obstacle;
use phalanx_jobs::WorkerView;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::config::FORM_DEADLINE;
use crate::link::links::SharedLinks;
use crate::peering::node::Node;
use crate::runtime::notice::Notice;
#[cfg(feature = "control")]
use crate::shared::{cluster::Ownership, formation::Formation};

/// How long a worker without a discovery strategy waits for a control node to connect to it.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long discovery may take to find a control node. If discovery finds nodes that are unreachable, the
/// worker reports why before this timeout expires. The caller then gets that report instead of a timeout.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(40);

/// How long a worker waits for an owner after reaching a control node. The control nodes of a new cluster
/// wait for each other first.
const OWNER_TIMEOUT: Duration = FORM_DEADLINE;

/// How long `wait_ready` waits for an existing error to clear, so that an application that retries in a loop
/// does not spin.
const ERROR_GRACE: Duration = Duration::from_secs(1);

/// The reason why a node is not ready, and will not be until something changes. Unless it has stopped, the
/// node keeps running and trying.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadyError {
    /// The worker cannot reach any control node.
    #[error("{reason}")]
    #[non_exhaustive]
    Unreached {
        /// A message with each address that was tried, and why it failed.
        reason: String,
    },
    /// The worker has discovered no control node, and none has connected to it.
    #[error(
        "this worker has found no control node: set `peers` or `discover` on its builder, or connect to \
         it with `Control::connect`"
    )]
    NoPeers,
    /// The worker has reached a control node, but none hosts it.
    #[error(
        "this worker has reached a control node, but none hosts it: check whether the cluster has \
         formed (`Control::formation`)"
    )]
    NotHosted,
    /// The worker has been set to accept no tasks.
    #[error("this worker is {status}: it accepts no tasks until `take_tasks` is called")]
    #[non_exhaustive]
    AtRest {
        /// The worker's current status.
        status: NodeStatus,
    },
    /// The expected number of control nodes did not join in time, or the node still waits for the cluster state.
    #[error("{reason}")]
    #[non_exhaustive]
    NotFormed {
        /// A message that describes the state of the cluster's formation.
        reason: String,
    },
    /// The control node is draining in order to leave the cluster.
    #[error("this control node is leaving the cluster")]
    Leaving,
    /// The node has stopped.
    #[error("this node has stopped; if that is unexpected, see its log for the reason")]
    Stopped,
}

impl Node {
    /// Waits until the node is ready to serve. Cancellation safe.
    ///
    /// # Errors
    /// Returns [`ReadyError`] if the node has stopped, or will not be ready until something changes.
    pub async fn wait_ready(&self) -> Result<(), ReadyError> {
        let ready = async {
            #[cfg(feature = "control")]
            if self.is_control() {
                return self.wait_until_serving().await;
            }

            let has_strategy = !self.discovery.borrow().strategies.is_empty();
            let view = self.worker.view();
            Readiness { view, notices: self.notices.read(), links: self.links.clone(), has_strategy }
                .ready()
                .await
        };
        tokio::select! {
            biased;
            () = self.spawn.stopped() => Err(ReadyError::Stopped),
            outcome = ready => outcome,
        }
    }
}

/// The state from which a worker's readiness is determined.
struct Readiness {
    view: watch::Receiver<WorkerView>,
    notices: watch::Receiver<Arc<[Notice]>>,
    links: SharedLinks,
    has_strategy: bool,
}

impl Readiness {
    /// Returns whether an error that keeps the worker from being ready is already known.
    fn has_known_error(&self) -> bool {
        let is_unreached = |notice: &Notice| matches!(notice, Notice::Unreached { .. });
        match self.view.borrow().status {
            NodeStatus::Ready => false,
            NodeStatus::Launching | NodeStatus::Connecting => self.notices.borrow().iter().any(is_unreached),
            _ => true,
        }
    }

    async fn ready(mut self) -> Result<(), ReadyError> {
        if self.has_known_error() {
            let is_ready = self.view.wait_for(|view| view.status == NodeStatus::Ready);
            drop(timeout(ERROR_GRACE, is_ready).await);
        }
        let timed_out = timeout_error(self.has_strategy, &self.links);
        let is_decided =
            |view: &WorkerView| !matches!(view.status, NodeStatus::Launching | NodeStatus::Connecting);
        tokio::select! {
            biased;
            decided = self.view.wait_for(is_decided) => match decided.map(|view| view.status) {
                Ok(NodeStatus::Ready) => Ok(()),
                Ok(status) => Err(ReadyError::AtRest { status }),
                Err(_) => Err(ReadyError::Stopped),
            },
            reason = wait_for_unreachable(&mut self.notices) => Err(ReadyError::Unreached { reason }),
            error = timed_out => Err(error),
        }
    }
}

/// Sleeps for as long as a worker should need to get an owner, or to report why it has none. Then returns the
/// timeout error that the caller should use if neither has happened.
async fn timeout_error(has_strategy: bool, links: &SharedLinks) -> ReadyError {
    sleep(if has_strategy { DISCOVERY_TIMEOUT } else { LINK_TIMEOUT }).await;
    if !links.lock().has_any() {
        return ReadyError::NoPeers;
    }
    sleep(OWNER_TIMEOUT).await;
    ReadyError::NotHosted
}

/// Waits for the notice that no control node is reachable, and returns its reason.
async fn wait_for_unreachable(notices: &mut watch::Receiver<Arc<[Notice]>>) -> String {
    let reason = |notices: &Arc<[Notice]>| {
        notices.iter().find_map(|notice| match notice {
            Notice::Unreached { reason, .. } => Some(reason.clone()),
            _ => None,
        })
    };
    let shown = notices.wait_for(|notices| reason(notices).is_some()).await;
    match shown.ok().and_then(|notices| reason(&notices)) {
        Some(reason) => reason,
        // The channel closes only when the node stops, which the caller reports.
        None => std::future::pending().await,
    }
}

#[cfg(feature = "control")]
impl Node {
    async fn wait_until_serving(&self) -> Result<(), ReadyError> {
        let control = self.control();
        let stopped = |_| ReadyError::Stopped;
        let mut formation = control.formation.clone();
        if matches!(*formation.borrow(), Formation::GaveUp { .. }) {
            drop(timeout(ERROR_GRACE, formation.wait_for(|formation| formation.is_formed())).await);
        }
        let decided = formation.wait_for(|formation| !matches!(formation, Formation::Forming { .. }));
        let formation = *decided.await.map_err(stopped)?;
        if !formation.is_formed() {
            return Err(ReadyError::NotFormed { reason: formation.to_string() });
        }
        let mut state = control.state.status_changes();
        let has_state =
            async { state.wait_for(|now| now.obstacle != Some(Obstacle::NoState)).await.map(drop) };
        let waited = control.records.timeout(FORM_DEADLINE, has_state).await;
        waited
            .ok_or_else(|| ReadyError::NotFormed { reason: Obstacle::NoState.to_string() })?
            .map_err(stopped)?;
        let has_owners = |ownership: &Ownership| {
            ownership.is_leaving() || ownership.acting_owner(&self.boot.node).is_some()
        };
        if control.ownership.clone().wait_for(has_owners).await.map_err(stopped)?.is_leaving() {
            return Err(ReadyError::Leaving);
        }
        let mut own = self.worker.view();
        own.wait_for(|view| view.status.runs_requests()).await.map(drop).map_err(stopped)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::link::links::LinkTable;
    use crate::runtime::environment::SystemWallClock;
    use crate::runtime::notice::NoticeRegistry;

    /// Simulates the state of a worker that is connecting.
    fn connecting(has_strategy: bool) -> (watch::Sender<WorkerView>, NoticeRegistry, Readiness) {
        let view = WorkerView { status: NodeStatus::Connecting, owner: None, tasks: 0, outliving: 0 };
        let (sender, view) = watch::channel(view);
        let notices = NoticeRegistry::default();
        let me = Boot { node: NodeId::new("w").unwrap(), generation: Generation::from_u64(1) };
        let links =
            SharedLinks::new(LinkTable::new(me, Arc::new(SystemWallClock)), phalanx_base::Role::Control);
        let readiness = Readiness { view, notices: notices.read(), links, has_strategy };
        (sender, notices, readiness)
    }

    #[tokio::test(start_paused = true)]
    async fn worker_without_peers_reports_no_peers() {
        for (has_strategy, within) in [(false, LINK_TIMEOUT), (true, DISCOVERY_TIMEOUT)] {
            let (_view, _notices, readiness) = connecting(has_strategy);
            let start = tokio::time::Instant::now();
            assert_eq!(readiness.ready().await, Err(ReadyError::NoPeers));
            assert_eq!(start.elapsed(), within);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unreachable_notice_becomes_the_error() {
        let (_view, notices, readiness) = connecting(true);
        notices.set(Notice::StoreBehind { since_unix_ms: 1, reason: "the disk is full".to_owned() });
        let waiting = tokio::spawn(readiness.ready());
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert!(!waiting.is_finished(), "an unrelated notice must not end the wait");
        let reason = "this worker reaches no control node: a:1: nobody listens there".to_owned();
        notices.set(Notice::Unreached { since_unix_ms: 2, reason: reason.clone() });
        let error = waiting.await.unwrap().unwrap_err();
        assert_eq!((error.to_string(), error), (reason.clone(), ReadyError::Unreached { reason }));
    }

    #[tokio::test(start_paused = true)]
    async fn existing_error_gets_a_grace_period_to_clear() {
        for clears in [false, true] {
            let (view, notices, readiness) = connecting(true);
            notices.set(Notice::Unreached { since_unix_ms: 1, reason: "nobody listens".to_owned() });
            let start = tokio::time::Instant::now();
            let waiting = tokio::spawn(readiness.ready());
            tokio::time::sleep(ERROR_GRACE / 2).await;
            assert!(!waiting.is_finished(), "an application that retries in a loop would spin");
            if clears {
                view.send_modify(|view| view.status = NodeStatus::Ready);
            }
            assert_eq!(waiting.await.unwrap().is_ok(), clears);
            assert!(start.elapsed() <= ERROR_GRACE + Duration::from_millis(1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_at_the_first_stable_status() {
        for (status, outcome) in [
            (NodeStatus::Ready, Ok(())),
            (NodeStatus::Standby, Err(ReadyError::AtRest { status: NodeStatus::Standby })),
        ] {
            let (view, _notices, readiness) = connecting(true);
            let waiting = tokio::spawn(readiness.ready());
            view.send_modify(|view| view.status = status);
            assert_eq!(waiting.await.unwrap(), outcome);
        }
        let (view, _notices, readiness) = connecting(true);
        drop(view);
        assert_eq!(readiness.ready().await, Err(ReadyError::Stopped));
    }
}
