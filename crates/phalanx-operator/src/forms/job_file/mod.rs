//! Parsing and writing TOML job files. Every error is reported with its key.

mod artifacts;
#[cfg(feature = "docker")]
mod container;
#[cfg(feature = "docker")]
mod container_options;
#[cfg(any(feature = "process", feature = "docker"))]
mod health;
mod policies;
#[cfg(any(feature = "process", feature = "docker"))]
mod ports;
#[cfg(feature = "process")]
mod process;
#[cfg(any(feature = "process", feature = "docker"))]
mod secrets;
mod shutdown_delay;
mod synonyms;
mod warnings;
mod work;
mod writer;

use std::str::FromStr;

use phalanx::{Count, JobName, JobSpec, Metric, Preferences, Resources, SpecError};
use phalanx_commands::text::{Section, check_memory_need};
use phalanx_placement::LabelPath;

use self::synonyms::JOB_SYNONYMS;
use super::placement::{By, Choice, Object, Percent, Preferred};
use super::resource_entry;
#[cfg(feature = "docker")]
pub use container_options::{MountWord, PortWord, PullWord};
#[cfg(any(feature = "process", feature = "docker"))]
pub(super) use health::check_of;
use policies::{duration, on_lost, restart, update};
pub use warnings::job_warnings;
use work::work;
pub use writer::{JobFile, file_of};

/// Parses the TOML table of a job file into a job spec.
///
/// # Errors
/// Returns all errors in the file, each prefixed with its key.
pub fn job_of(table: toml::Table) -> Result<JobSpec, Vec<String>> {
    let mut section = Section::new(table, JOB_SYNONYMS);
    let name = section.one::<JobName>("name");
    if name.is_none() {
        section.missing("name", "give the job a name");
    }
    let count = section.one::<Instances>("count").map(|count| count.0);
    if count.is_none() {
        section.missing("count", "give the number of tasks, or \"per-node\"");
    }
    let work = work(&mut section);
    let placement = choice(&mut section);
    let restart = restart(&mut section);
    let on_lost = on_lost(&mut section);
    let (update, auto_reverts) = update(&mut section);
    let stop_grace = duration(&mut section, "stop-grace", JobSpec::STOP_GRACE);
    let delay = shutdown_delay::read(&mut section);
    let is_shared = section.one("shared").unwrap_or(false);
    let stopped = section.one("stopped").unwrap_or(false);
    let preferences = preferences(&mut section, &placement);
    let errors = section.finish();
    let (Some(name), Some(count), Some(work), Some(preferences), true) =
        (name, count, work, preferences, errors.is_empty())
    else {
        return Err(errors);
    };
    let mut requirements = placement.requirements(None).map_err(|error| vec![error.to_string()])?;
    let to_errors = |error: SpecError| match error {
        SpecError::Count { .. } => vec![format!("count: {error}")],
        _ => vec![error.to_string()],
    };
    let base = work(name, count).map_err(to_errors)?;
    // A task with artifacts reports when its download has ended, even without a health check.
    if is_checked(&base) || !artifacts::artifacts_of(&base).is_empty() {
        requirements = requirements.checked().map_err(|error| vec![error.to_string()])?;
    }
    if auto_reverts {
        requirements = requirements.auto_revert().map_err(|error| vec![error.to_string()])?;
    }
    let requirements = shutdown_delay::apply(requirements, &base, delay)?;
    if requirements.object().is_some() && base.class.name != "process" {
        return Err(vec![
            "near: only a process job can be scheduled next to an object: use [process]".to_owned(),
        ]);
    }
    let base = JobSpec { requirements, preferences, stopped, ..base }.with_shared(is_shared);
    base.check().map_err(to_errors)?;
    // Each policy is checked alone, so that its error can name its key.
    let policies = [
        ("restart", JobSpec { restart: restart.clone(), ..base.clone() }),
        ("on-lost", JobSpec { on_lost, ..base.clone() }),
        ("update", JobSpec { update: update.clone(), ..base.clone() }),
        ("stop-grace", JobSpec { stop_grace, ..base.clone() }),
    ];
    let errors: Vec<String> =
        policies.iter().filter_map(|(key, spec)| Some(format!("{key}: {}", spec.check().err()?))).collect();
    if errors.is_empty() { Ok(JobSpec { restart, on_lost, update, stop_grace, ..base }) } else { Err(errors) }
}

#[cfg(any(feature = "process", feature = "docker"))]
fn is_checked(spec: &JobSpec) -> bool {
    health::check_of(spec).is_some()
}

#[cfg(not(any(feature = "process", feature = "docker")))]
fn is_checked(_: &JobSpec) -> bool {
    false
}

/// Returns the job's scheduling preferences, including those from the key `spread`.
fn preferences(section: &mut Section, placement: &Choice) -> Option<Preferences> {
    let mut preferences = match placement.preferences() {
        Ok(preferences) => preferences,
        Err(error) => {
            section.add_error("prefer", error);
            return None;
        }
    };
    for SpreadOption { label, tasks_max } in section.all::<SpreadOption>("spread") {
        match preferences.spread_over(label, tasks_max) {
            Ok(more) => preferences = more,
            Err(error) => {
                section.add_error("spread", error);
                return None;
            }
        }
    }
    Some(preferences)
}

/// A label to spread tasks over, with an optional limit of tasks per label value: `zone`, or `zone:2`.
struct SpreadOption {
    label: LabelPath,
    tasks_max: Option<u32>,
}

impl FromStr for SpreadOption {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (label, tasks_max) = match text.split_once(':') {
            None => (text, None),
            Some((label, limit)) => {
                let limit = limit
                    .parse()
                    .map_err(|_| "after the `:`, give the maximum number of tasks per label value")?;
                (label, Some(limit))
            }
        };
        Ok(Self { label: label.parse().map_err(|error| format!("{error}"))?, tasks_max })
    }
}

/// The value of the key `count`: a number, or `per-node`.
struct Instances(Count);

impl FromStr for Instances {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "per-node" => Ok(Self(Count::PerNode)),
            _ => {
                let count = text.parse().map_err(|_| "use a number, or \"per-node\"")?;
                Ok(Self(Count::Exactly(count)))
            }
        }
    }
}

/// Reads `needs`, which is a table of amounts, or a text such as `"cores=2,gpu=1"`.
fn needs(section: &mut Section) -> Resources {
    let text = match section.take("needs") {
        None => return Resources::new(),
        Some(toml::Value::String(text)) => Ok(text),
        Some(toml::Value::Table(table)) => {
            let entries = table.iter().map(|(name, amount)| resource_entry(name, amount));
            entries.collect::<Result<Vec<_>, _>>().map(|entries| entries.join(","))
        }
        Some(_) => Err("use a table [needs] with amounts, such as cores = 0.5".to_owned()),
    };
    let needs = text.and_then(|text| text.parse().map_err(|error| format!("{error}")));
    let needs = needs.and_then(|needs| check_memory_need(&needs).map(|()| needs));
    needs.map_err(|error| section.add_error("needs", error)).unwrap_or_default()
}

/// Reads the job file's keys that determine on which worker a task runs.
fn choice(section: &mut Section) -> Choice {
    let preferred = section.all::<Preferred>("prefer");
    Choice {
        selector: section.one("where"),
        near: section.one::<Object>("near").map(|object| object.0),
        needs: needs(section),
        prefer: preferred.into_iter().map(|Preferred(selector, weight)| (selector, weight)).collect(),
        rank: section.one("rank").unwrap_or_default(),
        by: section.one::<By>("by").map_or(Metric::Mix, |by| by.0),
        tasks_max: section.one("tasks-max"),
        used_max: section.one::<Percent>("used-max").map(|percent| percent.0),
    }
}
