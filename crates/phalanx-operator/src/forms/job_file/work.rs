//! The keys of a job file that define what its tasks run: a process or a container.

use std::time::Duration;

#[cfg(any(feature = "process", feature = "docker"))]
use phalanx::Jobs;
use phalanx::{Count, JobName, JobSpec, SpecError};
use phalanx_commands::text::Section;
#[cfg(feature = "docker")]
use phalanx_drivers::docker::Docker;
#[cfg(feature = "process")]
use phalanx_drivers::process::Process;

use phalanx_jobs::items::artifact::Artifact;

use super::writer::Lines;
use crate::forms::{TimeSpan, is_redacted};

/// A function that builds a job spec from a name and an instance count. The spec runs the task that the job
/// file defines, with default policies.
pub(super) type Work = Box<dyn FnOnce(JobName, Count) -> Result<JobSpec, SpecError>>;

/// Reads from a job file what each task runs (a process or a container), along with its health check and
/// timeout.
pub(super) fn work(section: &mut Section) -> Option<Work> {
    #[cfg(any(feature = "process", feature = "docker"))]
    let health = super::health::health(section);
    let options = Options {
        #[cfg(any(feature = "process", feature = "docker"))]
        ports: super::ports::read(section, health.as_ref()),
        #[cfg(any(feature = "process", feature = "docker"))]
        health,
        artifacts: super::artifacts::read(section),
        #[cfg(any(feature = "process", feature = "docker"))]
        secrets: super::secrets::read(section),
        timeout: section.one::<TimeSpan>("timeout").map(Duration::from),
    };
    if options.timeout.is_some_and(|timeout| timeout < Duration::from_millis(1)) {
        section.add_error(
            "timeout",
            "use at least 1ms, or remove the key to let tasks run without a time limit",
        );
    }
    match (process(section, &options), docker(section, &options)) {
        (Some(work), None) | (None, Some(work)) => Some(work),
        (Some(_), Some(_)) => {
            section.add_error("docker", "give either [docker] or [process], not both");
            None
        }
        (None, None) => {
            if !section.has_error("docker") {
                section
                    .missing("process", "add a [process] or [docker] table that defines what each task runs");
            }
            None
        }
    }
}

/// The keys that apply to both a process and a container.
#[cfg_attr(not(any(feature = "process", feature = "docker")), expect(dead_code, reason = "no driver"))]
struct Options {
    #[cfg(any(feature = "process", feature = "docker"))]
    health: Option<phalanx_drivers::health::HealthCheck>,
    #[cfg(any(feature = "process", feature = "docker"))]
    ports: Vec<phalanx_drivers::ports::PortRequest>,
    #[cfg(any(feature = "process", feature = "docker"))]
    secrets: Vec<phalanx_jobs::internal::SecretRef>,
    artifacts: Vec<Artifact>,
    timeout: Option<Duration>,
}

#[cfg(feature = "process")]
fn process(section: &mut Section, options: &Options) -> Option<Work> {
    let Options { health, ports, secrets, artifacts, timeout } = options;
    let run = section
        .subtable("process", super::process::run)?
        .named_ports(ports)
        .secrets(secrets)
        .artifacts(artifacts);
    if ports.iter().any(|port| port.container_port.is_some()) {
        section.add_error("ports", "only a container has a port of its own: remove the `:` and the number");
    }
    let run = timeout.iter().copied().fold(run, phalanx_drivers::process::Run::timeout);
    let run = health.iter().fold(run, phalanx_drivers::process::Run::health_check);
    Some(Box::new(move |name, count| Jobs::spec::<Process>(name, &run, count)))
}

#[cfg(not(feature = "process"))]
fn process(section: &mut Section, _: &Options) -> Option<Work> {
    not_built(section, "process")
}

#[cfg(feature = "docker")]
fn docker(section: &mut Section, options: &Options) -> Option<Work> {
    let Options { health, ports, secrets, artifacts, timeout } = options;
    let run = section
        .subtable("docker", super::container::run)?
        .named_ports(ports)
        .secrets(secrets)
        .artifacts(artifacts);
    if !ports.is_empty() && run.network == "none" {
        section.add_error("ports", "the container has no network: set network = \"bridge\" in [docker]");
    }
    if !artifacts.is_empty() && run.read_only {
        section
            .add_error("artifacts", "they cannot be copied into a read-only container: remove `read-only`");
    }
    let run = timeout.iter().copied().fold(run, phalanx_drivers::docker::Run::timeout);
    let checked = health.iter().try_fold(run, phalanx_drivers::docker::Run::health_check);
    let run = checked.inspect_err(|error| section.add_error("health", error)).ok()?;
    let run = phalanx_drivers::docker::Work::Run(Box::new(run));
    Some(Box::new(move |name, count| Jobs::spec::<Docker>(name, &run, count)))
}

#[cfg(not(feature = "docker"))]
fn docker(section: &mut Section, _: &Options) -> Option<Work> {
    not_built(section, "docker")
}

/// Records an error if the file has a table whose driver was not compiled in.
#[cfg(not(all(feature = "process", feature = "docker")))]
fn not_built(section: &mut Section, name: &'static str) -> Option<Work> {
    section.take(name)?;
    section
        .add_error(name, format!("this build does not include the driver: rebuild with `--features {name}`"));
    None
}

/// Returns the timeout of a job's tasks, if they have one.
pub(super) fn timeout_of(_spec: &JobSpec) -> Option<Duration> {
    #[cfg(feature = "process")]
    if let Some(run) = Jobs::body::<Process>(_spec) {
        return run.get_timeout();
    }
    #[cfg(feature = "docker")]
    if let Some(phalanx_drivers::docker::Work::Run(run)) = Jobs::body::<Docker>(_spec) {
        return run.get_timeout();
    }
    None
}

/// Writes the job's task definition, or a comment if a job file cannot express its class.
pub(super) fn write(lines: &mut Lines, spec: &JobSpec) {
    #[cfg(any(feature = "process", feature = "docker"))]
    write_health(lines, spec);
    #[cfg(any(feature = "process", feature = "docker"))]
    lines.named("secrets", &super::secrets::table(spec));
    #[cfg(feature = "process")]
    if let Some(run) = Jobs::body::<Process>(spec) {
        return super::process::write(lines.table("process"), &run);
    }
    #[cfg(feature = "docker")]
    if let Some(phalanx_drivers::docker::Work::Run(run)) = Jobs::body::<Docker>(spec) {
        return super::container::write(lines.table("docker"), &run);
    }
    let class = &spec.class;
    lines.comment(&if is_redacted(spec) {
        format!("the task definition is hidden: viewing it requires permission to run {class}")
    } else {
        format!("a job file cannot describe these tasks of {class}")
    });
}

/// Writes the `[health]` table, if the job has a health check.
#[cfg(any(feature = "process", feature = "docker"))]
fn write_health(lines: &mut Lines, spec: &JobSpec) {
    use phalanx_drivers::health::{HealthCheck, Probe};

    let Some(check) = super::health::check_of(spec) else { return };
    let defaults = HealthCheck::new(Probe::Port(1));
    let lines = lines.table("health");
    match &check.probe {
        Probe::Command(arguments) => lines.texts("command", arguments),
        Probe::Port(port) => lines.number("port", Some(*port)),
        Probe::Http { port, path } => lines.text("http", format!("{port}{path}")),
        Probe::Named { port, path: None } => lines.text("port", port),
        Probe::Named { port, path: Some(path) } => lines.text("http", format!("{port}{path}")),
        _ => {}
    }
    lines.time_unless_default("every", check.every, defaults.every);
    lines.time_unless_default("timeout", check.timeout, defaults.timeout);
    lines.number("failures-max", (check.failures_max != defaults.failures_max).then_some(check.failures_max));
    lines.time_unless_default("start-period", check.start_period, defaults.start_period);
}
