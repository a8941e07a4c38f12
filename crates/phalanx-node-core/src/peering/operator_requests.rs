//! Requests from operators that are connected to another control node. They arrive as calls to this node's
//! local worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use phalanx_jobs::{JobHandler, Nothing, RequestContext};
use tokio::sync::{mpsc, oneshot};

crate::builtin_class! {
    /// The class of requests in the operator protocol.
    pub(crate) OperatorClass = "phalanx.operator"
}

/// The capacity of the queue of forwarded operator requests.
pub(crate) const REQUESTS_WAITING_MAX: usize = 64;

/// An operator's request, forwarded by another control node. Dropping it refuses the request.
pub struct OperatorQuestion {
    message: Bytes,
    reply: oneshot::Sender<Bytes>,
}

phalanx_base::opaque_debug!(OperatorQuestion);

impl OperatorQuestion {
    /// Returns the body of the request.
    #[must_use]
    pub fn message(&self) -> &Bytes {
        &self.message
    }

    /// Sends the response. It is discarded if the operator is no longer waiting.
    pub fn answer(self, answer: Bytes) {
        let _ = self.reply.send(answer);
    }

    /// Waits until the operator stops waiting for the response. Cancellation safe.
    pub async fn given_up(&mut self) {
        self.reply.closed().await;
    }
}

/// The handler that passes forwarded operator requests to the application's listener.
pub(crate) struct OperatorRequestHandler {
    pub(crate) waiting: mpsc::Sender<OperatorQuestion>,
    /// Whether the application serves operators.
    pub(crate) listens: Arc<AtomicBool>,
}

impl JobHandler<OperatorClass> for OperatorRequestHandler {
    async fn request(&self, cx: RequestContext, message: Bytes) -> Result<Bytes, Nothing> {
        if !self.listens.load(Ordering::Relaxed) {
            return cx.refuse().await;
        }
        let (reply, answer) = oneshot::channel();
        // If the queue is full, the request is dropped, which refuses it.
        let _ = self.waiting.try_send(OperatorQuestion { message, reply });
        match answer.await {
            Ok(answer) => Ok(answer),
            Err(_) => cx.refuse().await,
        }
    }
}

#[cfg(test)]
mod tests {

    use phalanx_jobs::Reason;
    use test_kit::until;

    use super::*;
    use crate::testing::{control, secret, setup};

    /// A node that does not serve operators must refuse their requests at once. Otherwise the operator would
    /// wait until the request's deadline, and would not learn why it failed.
    #[tokio::test]
    async fn node_that_serves_no_operators_refuses_their_requests() {
        let node = control(setup(secret(), "c")).await;
        let (service, me) = (&node.control().service, &node.boot.node);
        until("the node hosts its local worker", async || service.hosted(me).await.is_some()).await;
        let refused = service.worker(me.clone()).request::<OperatorClass>(Bytes::new()).await;
        assert_eq!(refused.unwrap_err().reason(), Some(&Reason::NotSupported));
    }
}
