//! The handler that keeps a worker's drain across label changes.

use phalanx_base::{Labels, NodeStatus};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::class::Nothing;
use crate::context::RequestContext;
use crate::driver::operations::{OperationRequest, OperationsHandler};
use crate::driver::worker::Input;
use crate::handler::JobHandler;
use crate::operations::{NodeInfo, Operation, OperationReply, Operations};
use crate::worker_drain::DrainKind;

/// A wrapper around the handler of [`Operations`] that keeps a worker drained across label changes.
/// Only the `Ready` operation ends the drain.
pub(super) struct DrainHandler {
    operations: OperationsHandler,
    /// A lock that makes `Ready` and `SetLabels` operations run one at a time, because each takes several
    /// steps.
    changing: Mutex<()>,
}

impl DrainHandler {
    pub(super) fn new(inbox: &mpsc::Sender<Input>) -> Self {
        Self { operations: OperationsHandler { inbox: inbox.downgrade() }, changing: Mutex::new(()) }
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
        let current = if status == NodeStatus::Ready { None } else { DrainKind::of(&before) };
        let kind =
            current.filter(|current| *current == DrainKind::Persistent || DrainKind::of(&labels).is_none());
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
