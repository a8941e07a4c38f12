//! The environment variables that identify a task to its program or container.

use std::collections::BTreeMap;

use phalanx_base::TraceParent;
use phalanx_jobs::{JobClass, TaskContext};

/// Adds environment variables for the task's trace context, job name, instance name, attempt number and
/// fencing token, if the task has them. A value that the caller has set takes precedence, except over
/// the variables that name the task's reserved devices.
pub(crate) fn add<C: JobClass>(cx: &TaskContext<C>, environment: &mut BTreeMap<String, String>) {
    let mut set = |name: &str, value: String| _ = environment.entry(name.to_owned()).or_insert(value);
    if let Some(trace) = cx.trace() {
        set(TraceParent::VARIABLE, trace.to_string());
    }
    if let Some(instance) = cx.instance() {
        let name = instance.name();
        set("PHALANX_JOB", instance.job().to_owned());
        set("PHALANX_INSTANCE", name.strip_prefix('#').unwrap_or(name).to_owned());
        set("PHALANX_ATTEMPT", instance.attempt().to_string());
    }
    if let Some(token) = cx.fencing_token() {
        set("PHALANX_FENCING_TOKEN", token.to_string());
    }
    environment.extend(cx.device_variables().iter().cloned());
}
