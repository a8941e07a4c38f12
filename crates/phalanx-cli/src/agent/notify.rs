//! Delivers the cluster's notices with the program in the key `notify`.

use std::path::Path;

use futures_util::future::BoxFuture;
use phalanx::{OperatorRole, Permissions};
use phalanx_operator::api::notifications::{DeliveryError, Message, send_notices};
use phalanx_operator::{Door, Operated, Visitor};
use rustix::fs::Access;
use serde_json::json;

use super::program;
use crate::exit::Failure;

/// Checks that the program is executable.
pub(super) fn check(path: Option<&Path>) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    let problem = match rustix::fs::access(path, Access::EXEC_OK) {
        Ok(()) if path.is_file() => return Ok(()),
        Ok(()) => "it is not a file".to_owned(),
        Err(error) => std::io::Error::from(error).to_string(),
    };
    Err(Failure::usage(format!(
        "notify: cannot run {path:?}: {problem}; give the path of an executable file, without arguments"
    )))
}

pub(super) async fn run(node: &Operated, path: Option<&Path>) -> ! {
    let (Operated::Control(control), Some(path)) = (node, path) else { std::future::pending::<!>().await };

    if let Err(failure) = check(Some(path)) {
        tracing::warn!("{failure}");
    }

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
        let outcome = program::run_as_group(command, &input).await;
        outcome
            .map(drop)
            .map_err(|failure| DeliveryError { details: failure.to_string(), summary: failure.summary })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_executable_file_passes_the_check() {
        assert!(check(Some("/bin/sh".as_ref())).is_ok());
        for path in ["", "/", "/etc/passwd", "~/notify", "/bin/sh -c true"] {
            assert!(check(Some(path.as_ref())).is_err(), "{path}");
        }
    }
}
