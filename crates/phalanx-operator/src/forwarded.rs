//! Serves the requests that another control node forwards on behalf of its operators.

use phalanx::{OperatorListener, OperatorQuestion};
use tokio::task::JoinSet;

use crate::Reply;
use crate::error::{ApiError, Code};
use crate::message::{ReplyV2, RequestV2};
use crate::permissions::forwarding_requirement;
use crate::service::Service;

/// The maximum number of forwarded requests in flight. Most of them are long polls for events.
const IN_FLIGHT_MAX: usize = 256;

/// Serves forwarded requests until the node stops.
pub(crate) async fn serve(service: Service, operators: OperatorListener) {
    let mut handlers = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = handlers.join_next(), if !handlers.is_empty() => {}
            request = operators.question(), if handlers.len() < IN_FLIGHT_MAX => match request {
                Some(request) => drop(handlers.spawn(handle(service.clone(), request))),
                None => return,
            },
        }
    }
}

async fn handle(service: Service, mut request: OperatorQuestion) {
    let message = request.message().clone();
    let reply = tokio::select! {
        biased;
        () = request.given_up() => return,
        reply = reply(&service, &message) => reply,
    };
    if let Ok(reply) = reply.map_or_else(|error| Reply::Failed(error.into()).encode(), |it| it.encode()) {
        request.answer(reply);
    }
}

async fn reply(service: &Service, message: &[u8]) -> Result<ReplyV2, ApiError> {
    let request = RequestV2::decode(message).ok().filter(|it| forwarding_requirement(it).is_some());
    let text = format!("{} does not support this request", service.node.boot());
    service.reply_v2(request.ok_or_else(|| ApiError::new(Code::Unsupported, text))?).await
}
