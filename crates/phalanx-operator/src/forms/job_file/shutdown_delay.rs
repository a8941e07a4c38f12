//! The key `shutdown-delay` of a job file, and the mark that makes a job with ports a service.

use std::time::Duration;

use phalanx::{JobSpec, Requirements};
use phalanx_commands::text::Section;
use phalanx_jobs::internal::SHUTDOWN_DELAY;

use crate::forms::TimeSpan;

const DELAY_MAX: Duration = Duration::from_secs(3_600);

pub(super) fn read(section: &mut Section) -> Option<Duration> {
    let delay = section.one::<TimeSpan>("shutdown-delay").map(Duration::from);
    if delay > Some(DELAY_MAX) {
        section.add_error("shutdown-delay", "use at most 1h");
    }
    delay
}

/// Marks the job as a service if its tasks have named ports.
pub(super) fn apply(
    requirements: Requirements,
    _spec: &JobSpec,
    delay: Option<Duration>,
) -> Result<Requirements, Vec<String>> {
    #[cfg(any(feature = "process", feature = "docker"))]
    let has_ports = !super::ports::ports_of(_spec).is_empty();
    #[cfg(not(any(feature = "process", feature = "docker")))]
    let has_ports = false;
    match (has_ports, delay) {
        (true, _) => {
            requirements.service(delay.unwrap_or(SHUTDOWN_DELAY)).map_err(|error| vec![error.to_string()])
        }
        (false, Some(_)) => {
            Err(vec!["shutdown-delay: the job has no endpoint to withdraw: add `ports`".to_owned()])
        }
        (false, None) => Ok(requirements),
    }
}

pub(super) fn warning(spec: &JobSpec) -> Option<String> {
    let text = match spec.requirements.shutdown_delay()? {
        delay if delay * 2 > spec.update.progress_deadline => {
            "shutdown-delay: an update waits for it twice, and will pause: raise update.progress-deadline"
        }
        _ if !spec.requirements.is_checked() => {
            "ports: without [health], a task is listed before it listens: add a health check"
        }
        _ => return None,
    };
    Some(text.to_owned())
}
