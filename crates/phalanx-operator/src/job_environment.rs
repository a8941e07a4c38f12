//! Hides the environment variables of a job from its owner's colleagues.

use bytes::Bytes;
use phalanx::JobSpec;

/// Replaces the values of a job's environment variables. Returns whether it has any, as far as this build can tell.
pub(crate) fn hide_environment(spec: &mut JobSpec) -> bool {
    #[cfg(feature = "process")]
    if let Some(mut run) = phalanx::Jobs::body::<phalanx_drivers::process::Process>(spec) {
        let has_variables = hide_values(&mut run.environment);
        spec.body = postcard::to_vec(&run).unwrap_or_default().into();
        return has_variables;
    }

    #[cfg(feature = "docker")]
    if let Some(phalanx_drivers::docker::Work::Run(mut run)) =
        phalanx::Jobs::body::<phalanx_drivers::docker::Docker>(spec)
    {
        let has_variables = hide_values(&mut run.environment);
        spec.body = postcard::to_vec(&phalanx_drivers::docker::Work::Run(run)).unwrap_or_default().into();
        return has_variables;
    }

    // This build cannot find the environment in the body, so it hides all of it.
    if matches!(spec.class.name.as_str(), "process" | "docker") {
        spec.body = Bytes::new();
    }
    false
}

#[cfg(any(feature = "process", feature = "docker"))]
fn hide_values(environment: &mut std::collections::BTreeMap<String, String>) -> bool {
    let mut has_variables = false;
    // A name that starts with `=` holds a setting of the driver, such as the names of the job's secrets.
    for (_, value) in environment.iter_mut().filter(|(name, _)| !name.starts_with('=')) {
        phalanx_batch::internal::HIDDEN_VALUE.clone_into(value);
        has_variables = true;
    }
    has_variables
}
