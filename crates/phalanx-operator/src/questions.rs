//! Serves the requests that another control node forwards on behalf of its operators.

use bytes::Bytes;
use phalanx::{OperatorListener, OperatorQuestion};
use tokio::task::JoinSet;

use crate::answer::Asker;
use crate::audit::AuditLog;
use crate::server::answer_anybody;
use crate::{FailureKind, Operated, Reply};

/// The maximum number of forwarded requests in flight. Most of them are long polls for events.
const ANSWERED_MAX: usize = 256;

/// Serves forwarded requests until the node stops.
pub(crate) async fn serve(node: Operated, audit: AuditLog, operators: OperatorListener) {
    let mut answers = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = answers.join_next(), if !answers.is_empty() => {}
            question = operators.question(), if answers.len() < ANSWERED_MAX => match question {
                Some(question) => drop(answers.spawn(answer(node.clone(), audit.clone(), question))),
                None => return,
            },
        }
    }
}

async fn answer(node: Operated, audit: AuditLog, mut question: OperatorQuestion) {
    let message = question.message().clone();
    let answered = tokio::select! {
        biased;
        () = question.given_up() => return,
        answered = encoded(&node, &audit, &message) => answered,
    };
    if let Some(answered) = answered {
        question.answer(answered);
    }
}

async fn encoded(node: &Operated, audit: &AuditLog, message: &[u8]) -> Option<Bytes> {
    if let Some(answer) = answer_anybody(node, audit, message, Asker::Elsewhere).await {
        return answer.ok();
    }
    let words = format!("{} does not support this request", node.boot());
    Reply::failed(FailureKind::NotUnderstood, words).encode().ok()
}
