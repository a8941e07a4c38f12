//! Delivers the cluster's notices with the program in the key `notify`.

use std::convert::Infallible;
use std::path::Path;

use futures_util::future::BoxFuture;
use phalanx::{OperatorRole, Permissions};
use phalanx_operator::api::notifications::{DeliveryError, Message, send_notices};
use phalanx_operator::{Door, Operated, Visitor};
use serde_json::json;

use super::program;

pub(super) async fn run(node: &Operated, path: Option<&Path>) -> Infallible {
    let (Operated::Control(control), Some(path)) = (node, path) else { return std::future::pending().await };

    let cx = Door::new(control).context(&Visitor::new("notify", Permissions::new(OperatorRole::Admin)));
    let path = path.to_owned();
    send_notices(control.clone(), cx, Box::new(move |message| deliver(&path, &message))).await
}

fn deliver(path: &Path, message: &Message) -> BoxFuture<'static, Result<(), DeliveryError>> {
    let Message { id, kind, name, owner, text } = message;
    let mut command = program::command(path);
    command.envs([
        ("PHALANX_NOTICE_ID", id.as_str()),
        ("PHALANX_NOTICE_KIND", kind),
        ("PHALANX_NOTICE_NAME", name),
        ("PHALANX_NOTICE_OWNER", owner.as_deref().unwrap_or_default()),
        ("PHALANX_NOTICE_TEXT", text),
    ]);

    let input = format!("{}\n", json!(message));
    Box::pin(async move {
        let outcome = program::run(command, &input).await;
        outcome
            .map(drop)
            .map_err(|failure| DeliveryError { details: failure.to_string(), summary: failure.summary })
    })
}
