//! The query for the programs that an agent's configuration allows.

use std::time::Duration;

use phalanx::{CallOptions, JobClass, job_class};

use crate::Node;
use crate::api::Context;

const TIMEOUT: Duration = Duration::from_secs(2);

job_class! {
    /// Returns the value of `drivers.process.programs`.
    pub struct AllowedPrograms = "process.programs", version 1 { request: () => Vec<String> }
}

/// Returns the programs that a node allows, or `None` if that is unknown or the caller may not run programs.
pub(super) async fn query(cx: &Context, node: &Node) -> Option<Vec<String>> {
    let (control, caller) = cx.control_and_caller().ok()?;
    let class = format!("{}/{}", AllowedPrograms::NAME, AllowedPrograms::VERSION);
    if caller.check_class("process").is_err() || !node.classes.contains(&class) {
        return None;
    }

    let options = CallOptions { deadline: TIMEOUT, patience: TIMEOUT, idempotent: true };
    control.worker(&node.node).with(options).request::<AllowedPrograms>(()).await.ok()
}
