//! The handler that keeps a worker's drain across label changes and restarts.

use std::sync::Arc;

use phalanx_base::{Labels, NodeStatus};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::class::Nothing;
use crate::context::RequestContext;
use crate::driver::operations::{OperationRequest, OperationsHandler};
use crate::driver::worker::Input;
use crate::handler::JobHandler;
use crate::operations::{NodeInfo, Operation, OperationReply, Operations};
use crate::worker_drain::{DrainKind, DrainStore};

/// A wrapper around the handler of [`Operations`] that keeps a worker drained across label changes and
/// restarts. Only the `Ready` operation ends the drain.
pub(super) struct DrainHandler {
    operations: OperationsHandler,
    store: Option<Arc<dyn DrainStore>>,
    /// A lock that makes `Ready` and `SetLabels` operations run one at a time, because each takes several
    /// steps.
    changing: Mutex<()>,
}

impl DrainHandler {
    /// Creates the handler. If the store says that the worker was drained, queues a request to drain it
    /// again.
    ///
    /// Call this before the worker's I/O driver runs. The driver then handles the drain before any link, so
    /// no control node ever sees the worker as ready.
    pub(super) fn new(inbox: &mpsc::Sender<Input>, store: Option<Arc<dyn DrainStore>>) -> Self {
        if store.as_ref().is_some_and(|store| store.is_drained()) {
            let standby =
                OperationRequest { operation: Operation::Standby, call: None, reply: oneshot::channel().0 };
            let is_queued = inbox.try_send(Input::Operation(standby)).is_ok();
            assert!(is_queued, "the inbox of a worker that has not started must have capacity");
        }
        Self { operations: OperationsHandler { inbox: inbox.downgrade() }, store, changing: Mutex::new(()) }
    }

    /// Runs one operation. Returns `None` if the worker has stopped.
    async fn operate(&self, operation: Operation) -> Option<OperationReply> {
        let (reply, response) = oneshot::channel();
        let request = OperationRequest { operation, call: None, reply };
        self.operations.inbox.upgrade()?.send(Input::Operation(request)).await.ok()?;
        response.await.ok()
    }

    async fn make_ready(&self) -> Option<OperationReply> {
        let _changing = self.changing.lock().await;
        if let Some(store) = self.store.as_ref().filter(|store| store.is_drained()) {
            store.clear().await;
        }
        self.operate(Operation::Ready).await
    }

    /// Replaces the worker's labels, but keeps the label that marks it as draining. That label would
    /// otherwise be lost, because control nodes replace all labels whenever a worker attaches.
    async fn set_labels(&self, mut labels: Labels) -> Option<OperationReply> {
        let _changing = self.changing.lock().await;
        let OperationReply::Info(NodeInfo { status, labels: before, .. }) =
            self.operate(Operation::Info).await?
        else {
            return None;
        };
        let current = DrainKind::of(&before).filter(|_| status != NodeStatus::Ready);
        let kind = match (current, DrainKind::of(&labels), &self.store) {
            (Some(DrainKind::Persistent), ..) => current,
            (_, Some(DrainKind::PersistRequested), Some(store)) if store.set().await => {
                if status == NodeStatus::Ready {
                    self.operate(Operation::Standby).await?;
                }
                Some(DrainKind::Persistent)
            }
            // The drain was not stored, so the label must not mark it as persistent.
            (_, Some(DrainKind::PersistRequested | DrainKind::Persistent), _) => {
                Some(DrainKind::UntilRestart)
            }
            (_, Some(_), _) => None,
            (_, None, _) => current,
        };
        if kind.is_some_and(|kind| !kind.mark(&mut labels)) {
            tracing::warn!("the new labels leave no space for {}: remove some", Labels::DRAINING);
        }
        self.operate(Operation::SetLabels(labels)).await
    }
}

impl JobHandler<Operations> for DrainHandler {
    async fn request(&self, cx: RequestContext, operation: Operation) -> Result<OperationReply, Nothing> {
        let reply = match operation {
            Operation::Ready => self.make_ready().await,
            Operation::SetLabels(labels) => self.set_labels(labels).await,
            operation => return self.operations.request(cx, operation).await,
        };
        match reply {
            Some(reply) => Ok(reply),
            None => cx.refuse().await,
        }
    }
}
