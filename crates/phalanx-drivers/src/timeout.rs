//! The timeout of a program or a container.
//!
//! The serialized form of a run is frozen, so the timeout is stored among its environment variables, under a name that no real variable
//! can have. A worker that does not know timeouts refuses that name, and runs nothing.

use std::collections::BTreeMap;
use std::time::Duration;

/// The key under which the timeout, in milliseconds, is stored among a run's environment variables. No real
/// environment variable can have this name.
const NAME: &str = "=timeout";

/// The time between SIGTERM and SIGKILL for a task that has no `stop-grace` from a job.
pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(10);

pub(crate) fn set(environment: &mut BTreeMap<String, String>, timeout: Duration) {
    environment.insert(NAME.to_owned(), milliseconds(timeout).to_string());
}

pub(crate) fn get(environment: &BTreeMap<String, String>) -> Option<Duration> {
    environment.get(NAME)?.parse().ok().map(Duration::from_millis)
}

/// Removes the timeout variable from `environment` and returns its value. A value that cannot be parsed is
/// left in place, so that the worker's policy refuses to run the program or container.
pub(crate) fn take(environment: &mut BTreeMap<String, String>) -> Option<Duration> {
    let timeout = get(environment)?;
    environment.remove(NAME);
    Some(timeout)
}

/// Returns the failure reason for a task that exceeded its timeout.
pub(crate) fn reason(timeout: Duration) -> String {
    format!("it exceeded its timeout of {timeout:?}, and was stopped")
}

pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the format does not change, because jobs are stored in it and workers of other versions
    /// read it.
    #[test]
    fn the_format_is_pinned() {
        let mut environment = BTreeMap::new();
        set(&mut environment, Duration::from_secs(90));
        assert_eq!(environment, BTreeMap::from([("=timeout".to_owned(), "90000".to_owned())]));
        assert_eq!((take(&mut environment), environment.len()), (Some(Duration::from_secs(90)), 0));
        environment.insert(NAME.to_owned(), "soon".to_owned());
        assert_eq!((take(&mut environment), environment.len()), (None, 1));
    }
}
