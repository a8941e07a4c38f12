//! Serves the requests that another control node forwards on behalf of its operators.

use bytes::Bytes;
use phalanx::{OperatorListener, OperatorQuestion};
use tokio::task::JoinSet;

use crate::audit::AuditLog;
use crate::handler::RequestOrigin;
use crate::service::handle_authorized;
use crate::{FailureKind, Operated, Reply};

/// The maximum number of forwarded requests in flight. Most of them are long polls for events.
const IN_FLIGHT_MAX: usize = 256;

/// Serves forwarded requests until the node stops.
pub(crate) async fn serve(node: Operated, audit: AuditLog, operators: OperatorListener) {
    let mut handlers = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = handlers.join_next(), if !handlers.is_empty() => {}
            request = operators.question(), if handlers.len() < IN_FLIGHT_MAX => match request {
                Some(request) => drop(handlers.spawn(handle(node.clone(), audit.clone(), request))),
                None => return,
            },
        }
    }
}

async fn handle(node: Operated, audit: AuditLog, mut request: OperatorQuestion) {
    let message = request.message().clone();
    let reply = tokio::select! {
        biased;
        () = request.given_up() => return,
        reply = encoded_reply(&node, &audit, &message) => reply,
    };
    if let Some(reply) = reply {
        request.answer(reply);
    }
}

async fn encoded_reply(node: &Operated, audit: &AuditLog, message: &[u8]) -> Option<Bytes> {
    if let Some(reply) = handle_authorized(node, audit, message, RequestOrigin::Forwarded).await {
        return reply.ok();
    }
    let text = format!("{} does not support this request", node.boot());
    Reply::failed(FailureKind::NotUnderstood, text).encode().ok()
}
