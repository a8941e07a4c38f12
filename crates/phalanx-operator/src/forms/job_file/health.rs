//! The `[health]` table of a job file.

use std::str::FromStr;

use phalanx::JobSpec;
use phalanx_commands::text::Section;
use phalanx_drivers::health::{HealthCheck, HealthError, Probe};
use phalanx_drivers::ports::PortRequest;
#[cfg(feature = "process")]
use phalanx_drivers::process::Process;

use super::policies::duration;

/// Reads the `[health]` table, if there is one.
pub(super) fn health(section: &mut Section) -> Option<HealthCheck> {
    section.subtable("health", read).flatten()
}

fn read(section: &mut Section) -> Option<HealthCheck> {
    let command = section.all::<String>("command");
    if let [line] = command.as_slice()
        && line.contains(' ')
    {
        section.add_error(
            "command",
            "the command is not run by a shell: write a list, such as [\"curl\", \"-f\", \
             \"http://localhost/\"]",
        );
    }
    let port = section.one::<PortTarget>("port").map(|target| target.probe(None));
    let http = section.one::<HttpTarget>("http").map(|HttpTarget(port, path)| port.probe(Some(path)));
    let command = (!command.is_empty()).then_some(Probe::Command(command));
    let mut probes = [command, port, http].into_iter().flatten();
    let (probe, others) = (probes.next(), probes.next());
    let has_error = ["command", "port", "http"].into_iter().any(|key| section.has_error(key));
    if (probe.is_none() || others.is_some()) && !has_error {
        section.add_error("command", "give exactly one of command, port and http");
    }
    let defaults = HealthCheck::new(Probe::Port(1));
    let (every, timeout) =
        (duration(section, "every", defaults.every), duration(section, "timeout", defaults.timeout));
    let failures_max = section.one("failures-max").unwrap_or(defaults.failures_max);
    let start_period = duration(section, "start-period", defaults.start_period);
    let mut check = HealthCheck::new(probe?);
    (check.every, check.timeout, check.failures_max, check.start_period) =
        (every, timeout, failures_max, start_period);
    if let Err(error) = check.check() {
        section.add_error(key_of(&check, &error), error);
    }
    Some(check)
}

/// Returns the key that caused a health check validation error.
fn key_of(check: &HealthCheck, error: &HealthError) -> &'static str {
    match (error, &check.probe) {
        (HealthError::Times, _) => "every",
        (HealthError::Failures, _) => "failures-max",
        (_, Probe::Port(_) | Probe::Named { path: None, .. }) => "port",
        (_, Probe::Http { .. } | Probe::Named { .. }) => "http",
        _ => "command",
    }
}

/// The port of a check: a number, or a name from `ports`.
enum PortTarget {
    Number(u16),
    Name(String),
}

impl PortTarget {
    fn probe(self, path: Option<String>) -> Probe {
        match (self, path) {
            (Self::Number(port), None) => Probe::Port(port),
            (Self::Number(port), Some(path)) => Probe::Http { port, path },
            (Self::Name(port), path) => Probe::Named { port, path },
        }
    }
}

impl FromStr for PortTarget {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<PortRequest>() {
            Ok(port) if port.container_port.is_none() => Ok(Self::Name(port.name)),
            _ => {
                text.parse().map(Self::Number).map_err(|_| "use a number up to 65535, or a name from `ports`")
            }
        }
    }
}

/// The port and path of an HTTP check, such as `8080/health`.
struct HttpTarget(PortTarget, String);

impl FromStr for HttpTarget {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (port, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let port =
            port.parse().map_err(|_| "use a port on the worker's machine and a path, such as 8080/health")?;
        Ok(Self(port, if path.is_empty() { "/".to_owned() } else { path.to_owned() }))
    }
}

/// Returns the health check of a job's tasks, if they have one.
pub(in crate::forms) fn check_of(spec: &JobSpec) -> Option<HealthCheck> {
    #[cfg(feature = "process")]
    if let Some(run) = phalanx::Jobs::body::<Process>(spec) {
        return run.health();
    }
    #[cfg(feature = "docker")]
    if let Some(phalanx_drivers::docker::Work::Run(run)) =
        phalanx::Jobs::body::<phalanx_drivers::docker::Docker>(spec)
    {
        return run.health();
    }
    None
}
