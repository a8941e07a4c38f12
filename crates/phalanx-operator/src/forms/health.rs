//! JSON and text views of a job's health check.

use phalanx::JobSpec;
use serde_json::Value;

/// Returns the JSON view of a job's health check, or null if it has none.
#[cfg(any(feature = "process", feature = "docker"))]
pub fn health(spec: &JobSpec) -> Value {
    use phalanx_drivers::health::Probe;
    use serde_json::json;

    let Some(check) = super::job_file::check_of(spec) else { return Value::Null };
    let (command, port, http) = match &check.probe {
        Probe::Command(arguments) => (Some(arguments), None, None),
        Probe::Port(port) => (None, Some(*port), None),
        Probe::Http { port, path } => (None, None, Some(format!("{port}{path}"))),
        _ => (None, None, None),
    };
    json!({
        "command": command,
        "port": port,
        "http": http,
        "every_seconds": check.every.as_secs_f64(),
        "timeout_seconds": check.timeout.as_secs_f64(),
        "failures_max": check.failures_max,
        "start_period_seconds": check.start_period.as_secs_f64(),
    })
}

#[cfg(not(any(feature = "process", feature = "docker")))]
pub fn health(_: &JobSpec) -> Value {
    Value::Null
}

/// Returns a one-line description of a job's health check, or `None` if it has none.
#[cfg(any(feature = "process", feature = "docker"))]
pub fn health_words(spec: &JobSpec) -> Option<String> {
    let check = super::job_file::check_of(spec)?;
    let every = humantime::format_duration(check.every);
    Some(format!("{} every {every}; failure threshold: {}", check.probe, check.failures_max))
}

#[cfg(not(any(feature = "process", feature = "docker")))]
pub fn health_words(_: &JobSpec) -> Option<String> {
    None
}
