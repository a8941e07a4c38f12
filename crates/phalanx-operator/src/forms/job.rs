//! Properties of a job spec that both its JSON view and its job file show.

use phalanx::{JobSpec, RestartWhen};

/// Returns the name of a restart condition as it is written in a job file.
pub fn when(when: RestartWhen) -> &'static str {
    match when {
        RestartWhen::Never => "never",
        RestartWhen::OnFailure => "on-failure",
        RestartWhen::Always => "always",
    }
}

/// Returns whether the node has removed the job's body, because the operator may not run its class. This shows
/// only for the classes that always have a body.
pub fn is_redacted(spec: &JobSpec) -> bool {
    spec.body.is_empty() && matches!(spec.class.name.as_str(), "process" | "docker")
}
