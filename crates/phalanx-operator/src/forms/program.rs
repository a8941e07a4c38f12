//! The command line that a job's tasks run.

use phalanx::JobSpec;

/// Returns a job's program and arguments, or its image and command. The result is empty if this build does
/// not know the job's class. Environment variables are omitted, because they may be secrets.
pub fn program(spec: &JobSpec) -> Vec<String> {
    process(spec).or_else(|| container(spec)).unwrap_or_default()
}

#[cfg(feature = "process")]
fn process(spec: &JobSpec) -> Option<Vec<String>> {
    phalanx::Jobs::body::<phalanx_drivers::process::Process>(spec).map(|run| run.words())
}

#[cfg(not(feature = "process"))]
fn process(_: &JobSpec) -> Option<Vec<String>> {
    None
}

#[cfg(feature = "docker")]
fn container(spec: &JobSpec) -> Option<Vec<String>> {
    use phalanx_drivers::docker::{Docker, Work};
    match phalanx::Jobs::body::<Docker>(spec)? {
        Work::Run(run) => Some(run.words()),
        Work::Pull(_) | Work::Load => None,
    }
}

#[cfg(not(feature = "docker"))]
fn container(_: &JobSpec) -> Option<Vec<String>> {
    None
}
