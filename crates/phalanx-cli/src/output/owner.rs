//! Formats the owner of a job or a task.

use phalanx::NodeId;

/// Returns an empty text for work from a socket or the secret, so that a cluster without logins shows no owners.
pub(crate) fn owner_text(owner: Option<&str>, is_shared: bool) -> String {
    match (owner.filter(|owner| NodeId::new(owner).is_ok()), is_shared) {
        (Some(owner), true) => format!("{owner},shared"),
        (None, true) => "shared".to_owned(),
        (owner, false) => owner.unwrap_or_default().to_owned(),
    }
}
