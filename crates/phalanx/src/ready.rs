//! Waits until a node is ready to serve, or until it is clear why it is not.
//!
//! A node never stops looking for its cluster. But an application that has just started one still needs to
//! learn of a wrong secret or address.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::NodeStatus;
use phalanx_jobs::WorkerView;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::control::Control;
use crate::link::links::SharedLinks;
use crate::runtime::notice::Notice;
use crate::shared::formation::{FORM_DEADLINE, Formation};
use crate::worker::Worker;

/// How long a worker without a discovery strategy waits for a control node to connect to it.
const LINKED_WITHIN: Duration = Duration::from_secs(10);

/// How long discovery may take to find a control node. This is longer than the worker takes to report why the
/// discovered ones are unreachable.
const FOUND_WITHIN: Duration = Duration::from_secs(40);

/// How long a worker waits for an owner after reaching a control node. The control nodes of a new cluster
/// wait for each other first.
const HOSTED_WITHIN: Duration = FORM_DEADLINE;

/// How long `wait_ready` waits for an existing error to clear, so that an application that retries in a loop
/// does not spin.
const PASSES_WITHIN: Duration = Duration::from_secs(1);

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
    /// The expected number of control nodes did not join in time.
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

impl Worker {
    /// Waits until the worker is ready: a control node hosts it, and it accepts requests and tasks.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns [`ReadyError`] after ten seconds if no control node is reachable, after one second if the
    /// worker is set to accept no tasks, and immediately if it has stopped. Unless it has stopped, the worker
    /// keeps trying. To wait indefinitely, call this again or use [`wait_for`](Self::wait_for).
    pub async fn wait_ready(&self) -> Result<(), ReadyError> {
        let told = Told {
            view: self.node.worker.view(),
            notices: self.node.notices.read(),
            links: self.node.links.clone(),
            has_strategy: self.has_strategy,
        };
        tokio::select! {
            biased;
            () = self.stopped() => Err(ReadyError::Stopped),
            outcome = told.ready() => outcome,
        }
    }
}

/// The state from which a worker's readiness is determined.
struct Told {
    view: watch::Receiver<WorkerView>,
    notices: watch::Receiver<Arc<[Notice]>>,
    links: SharedLinks,
    has_strategy: bool,
}

impl Told {
    /// Whether a reason why the worker is not ready is already known.
    fn is_hindered(&self) -> bool {
        let is_unreached = |notice: &Notice| matches!(notice, Notice::Unreached { .. });
        match self.view.borrow().status {
            NodeStatus::Ready => false,
            NodeStatus::Launching | NodeStatus::Connecting => self.notices.borrow().iter().any(is_unreached),
            _ => true,
        }
    }

    async fn ready(mut self) -> Result<(), ReadyError> {
        if self.is_hindered() {
            let is_ready = self.view.wait_for(|view| view.status == NodeStatus::Ready);
            drop(timeout(PASSES_WITHIN, is_ready).await);
        }
        let at_a_loss = at_a_loss(self.has_strategy, &self.links);
        let is_decided =
            |view: &WorkerView| !matches!(view.status, NodeStatus::Launching | NodeStatus::Connecting);
        tokio::select! {
            biased;
            decided = self.view.wait_for(is_decided) => match decided.map(|view| view.status) {
                Ok(NodeStatus::Ready) => Ok(()),
                Ok(status) => Err(ReadyError::AtRest { status }),
                Err(_) => Err(ReadyError::Stopped),
            },
            reason = unreached(&mut self.notices) => Err(ReadyError::Unreached { reason }),
            error = at_a_loss => Err(error),
        }
    }
}

/// Waits until a worker should have an owner or a reported reason for having none, and returns the error for
/// when it has neither.
async fn at_a_loss(has_strategy: bool, links: &SharedLinks) -> ReadyError {
    sleep(if has_strategy { FOUND_WITHIN } else { LINKED_WITHIN }).await;
    if !links.lock().has_any() {
        return ReadyError::NoPeers;
    }
    sleep(HOSTED_WITHIN).await;
    ReadyError::NotHosted
}

/// Waits for the notice that no control node is reachable, and returns its reason.
async fn unreached(notices: &mut watch::Receiver<Arc<[Notice]>>) -> String {
    let reason = |notices: &Arc<[Notice]>| {
        notices.iter().find_map(|notice| match notice {
            Notice::Unreached { reason, .. } => Some(reason.clone()),
            _ => None,
        })
    };
    let told = notices.wait_for(|notices| reason(notices).is_some()).await;
    match told.ok().and_then(|notices| reason(&notices)) {
        Some(reason) => reason,
        // The channel closes only when the node stops, which the caller reports.
        None => std::future::pending().await,
    }
}

impl Control {
    /// Waits until the control node is ready: the [expected](crate::ControlBuilder::expected_controls)
    /// control nodes have joined, every worker can be assigned an owner, and the local worker accepts calls.
    /// Cancellation safe.
    ///
    /// # Errors
    /// Returns [`ReadyError`] if the expected control nodes have not joined within
    /// [`form_deadline`](crate::ControlBuilder::form_deadline), or if this node is leaving or has stopped. A
    /// running node still admits control nodes that join late, so this can be called again.
    pub async fn wait_ready(&self) -> Result<(), ReadyError> {
        tokio::select! {
            biased;
            () = self.stopped() => Err(ReadyError::Stopped),
            outcome = self.serves() => outcome,
        }
    }

    async fn serves(&self) -> Result<(), ReadyError> {
        let stopped = |_| ReadyError::Stopped;
        let mut formation = self.formation();
        if matches!(*formation.borrow(), Formation::GaveUp { .. }) {
            drop(timeout(PASSES_WITHIN, formation.wait_for(|formation| formation.is_formed())).await);
        }
        let decided = formation.wait_for(|formation| !matches!(formation, Formation::Forming { .. }));
        let formation = *decided.await.map_err(stopped)?;
        if !formation.is_formed() {
            return Err(ReadyError::NotFormed { reason: formation.to_string() });
        }
        let has_owners = |ownership: &crate::Ownership| {
            ownership.is_leaving() || ownership.acting_owner(self.id()).is_some()
        };
        if self.ownership().wait_for(has_owners).await.map_err(stopped)?.is_leaving() {
            return Err(ReadyError::Leaving);
        }
        let mut own = self.node.worker.view();
        own.wait_for(|view| view.status.runs_requests()).await.map(drop).map_err(stopped)
    }
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Boot, Generation, NodeId};

    use super::*;
    use crate::link::links::LinkTable;
    use crate::runtime::environment::SystemWallClock;
    use crate::runtime::notice::NoticeBoard;

    /// Simulates the state of a worker that is connecting.
    fn connecting(has_strategy: bool) -> (watch::Sender<WorkerView>, NoticeBoard, Told) {
        let view = WorkerView { status: NodeStatus::Connecting, owner: None, tasks: 0, outliving: 0 };
        let (sender, view) = watch::channel(view);
        let notices = NoticeBoard::default();
        let me = Boot { node: NodeId::new("w").unwrap(), generation: Generation::from_u64(1) };
        let links = SharedLinks::new(LinkTable::new(me, Arc::new(SystemWallClock)));
        let told = Told { view, notices: notices.read(), links, has_strategy };
        (sender, notices, told)
    }

    /// Applications may wait for a node in a spawned task.
    #[test]
    fn the_futures_go_to_other_threads() {
        fn can_go(_: impl Send) {}
        let _ = |control: &Control, worker: &Worker| {
            can_go(control.wait_ready());
            can_go(worker.wait_ready());
        };
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_knows_no_control_node_says_so() {
        for (has_strategy, within) in [(false, LINKED_WITHIN), (true, FOUND_WITHIN)] {
            let (_view, _notices, told) = connecting(has_strategy);
            let start = tokio::time::Instant::now();
            assert_eq!(told.ready().await, Err(ReadyError::NoPeers));
            assert_eq!(start.elapsed(), within);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_reason_of_the_notice_is_the_reason_here() {
        let (_view, notices, told) = connecting(true);
        notices.put_up(Notice::StoreBehind { since_unix_ms: 1, reason: "the disk is full".to_owned() });
        let waiting = tokio::spawn(told.ready());
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert!(!waiting.is_finished(), "an unrelated notice must not end the wait");
        let reason = "this worker reaches no control node: a:1: nobody listens there".to_owned();
        notices.put_up(Notice::Unreached { since_unix_ms: 2, reason: reason.clone() });
        let error = waiting.await.unwrap().unwrap_err();
        assert_eq!((error.to_string(), error), (reason.clone(), ReadyError::Unreached { reason }));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reason_that_stands_has_a_moment_to_pass() {
        for passes in [false, true] {
            let (view, notices, told) = connecting(true);
            notices.put_up(Notice::Unreached { since_unix_ms: 1, reason: "nobody listens".to_owned() });
            let start = tokio::time::Instant::now();
            let waiting = tokio::spawn(told.ready());
            tokio::time::sleep(PASSES_WITHIN / 2).await;
            assert!(!waiting.is_finished(), "an application that retries in a loop would spin");
            if passes {
                view.send_modify(|view| view.status = NodeStatus::Ready);
            }
            assert_eq!(waiting.await.unwrap().is_ok(), passes);
            assert!(start.elapsed() <= PASSES_WITHIN + Duration::from_millis(1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_ends_with_the_first_state_that_stays() {
        for (status, outcome) in [
            (NodeStatus::Ready, Ok(())),
            (NodeStatus::Standby, Err(ReadyError::AtRest { status: NodeStatus::Standby })),
        ] {
            let (view, _notices, told) = connecting(true);
            let waiting = tokio::spawn(told.ready());
            view.send_modify(|view| view.status = status);
            assert_eq!(waiting.await.unwrap(), outcome);
        }
        let (view, _notices, told) = connecting(true);
        drop(view);
        assert_eq!(told.ready().await, Err(ReadyError::Stopped));
    }
}
