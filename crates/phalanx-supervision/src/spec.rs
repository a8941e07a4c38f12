//! The job spec: the user's definition of a job.

use std::time::Duration;

use bytes::Bytes;
use phalanx_placement::{Class, Preferences, Requirements};
use serde::{Deserialize, Serialize};

use crate::name::JobName;
use crate::policy::{LostPolicy, PolicyError, RestartPolicy, UpdatePolicy, check_duration};

/// How many instances a job has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Count {
    /// A fixed number of instances, indexed from 0, on any workers with capacity.
    Exactly(u32),
    /// One instance on each worker that meets the requirements, as workers join and leave.
    PerNode,
}

/// The definition of a job: its desired state.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use phalanx_placement::Class;
/// use phalanx_supervision::{Count, JobSpec};
///
/// // `phalanx::Jobs::spec` derives the class and the serialized body from a typed task.
/// let class = Class { name: "log-shipper".to_owned(), version: 1 };
/// let mut spec = JobSpec::new("ops/logs".parse()?, class, Default::default(), Count::PerNode);
///
/// // Run one instance on each worker in zone `a`, and allow it a minute to stop.
/// spec.requirements.selector = "zone=a".parse()?;
/// spec.stop_grace = Duration::from_secs(60);
/// assert!(spec.check().is_ok());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The name of the job.
    pub name: JobName,
    /// The version of the spec, which increases with each change.
    pub version: u64,
    /// The version of the spec in which the task definition last changed. Instances that were started with an
    /// earlier definition are replaced. Other changes to the spec, such as a new count, replace no instances.
    /// [`after`](Self::after) sets both this field and `version`.
    pub task_version: u64,
    /// The job class of the tasks. A worker must support it.
    pub class: Class,
    /// The input of each task, encoded by the job class.
    pub body: Bytes,
    /// The desired number of instances.
    pub count: Count,
    /// The requirements that a worker must meet. Their `class` and `purpose` fields are ignored, because the
    /// job determines both.
    pub requirements: Requirements,
    /// The criteria that rank eligible workers.
    pub preferences: Preferences,
    /// The policy for restarting a task that has ended.
    pub restart: RestartPolicy,
    /// The policy for instances whose worker is lost.
    pub on_lost: LostPolicy,
    /// The policy for rolling out a new task version.
    pub update: UpdatePolicy,
    /// How long a task has to exit after a stop request before it is killed.
    pub stop_grace: Duration,
    /// Whether the job is stopped. A stopped job runs no tasks, but keeps its instance records.
    pub stopped: bool,
}

/// The error returned when a job spec is invalid. The job is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The body is longer than [`JobSpec::BODY_BYTES_MAX`].
    #[error("{}", body_error_message(*.length))]
    Body {
        /// The length of the body in bytes, or [`usize::MAX`] if the input could not be encoded.
        length: usize,
    },
    /// The class name is empty or longer than [`JobSpec::CLASS_NAME_BYTES_MAX`].
    #[error("class name is {length} bytes long, but must be 1 to {} bytes", JobSpec::CLASS_NAME_BYTES_MAX)]
    Class {
        /// The length of the class name in bytes.
        length: usize,
    },
    /// Selectors, labels and excluded nodes together are longer than [`JobSpec::PLACEMENT_BYTES_MAX`].
    #[error(
        "the placement rules are {length} bytes long, but the limit is {} bytes",
        JobSpec::PLACEMENT_BYTES_MAX
    )]
    Placement {
        /// The total length of the placement rules in bytes.
        length: usize,
    },
    /// The count is above [`JobSpec::INSTANCES_MAX`].
    #[error(
        "{count} instances exceed the limit of {}; split the job into several jobs",
        JobSpec::INSTANCES_MAX
    )]
    Count {
        /// The requested number of instances.
        count: u32,
    },
    /// The task version is greater than the spec version.
    #[error(
        "task version {task_version} is greater than spec version {version}; use `JobSpec::after` to \
         change a job"
    )]
    Versions {
        /// The version of the spec.
        version: u64,
        /// The task version in the spec.
        task_version: u64,
    },
    /// One of the job's policies is invalid.
    #[error(transparent)]
    Policy(#[from] PolicyError),
}

fn body_error_message(length: usize) -> String {
    match length {
        usize::MAX => "cannot encode the job's task input; see the log for its type and the cause".to_owned(),
        _ => format!(
            "the job's body is {length} bytes long, but the limit is {} bytes; let the tasks fetch \
             large inputs instead",
            JobSpec::BODY_BYTES_MAX
        ),
    }
}

impl JobSpec {
    /// The maximum length of the body in bytes. A complete spec must fit into 64 KiB to be replicated to all
    /// control nodes.
    pub const BODY_BYTES_MAX: usize = 32 << 10;
    /// The maximum length of a class name in bytes, the same as for job classes.
    pub const CLASS_NAME_BYTES_MAX: usize = 64;
    /// The maximum total length in bytes of the selectors, labels and node names in the placement rules. It
    /// keeps the spec within 64 KiB.
    pub const PLACEMENT_BYTES_MAX: usize = 16 << 10;
    /// The maximum number of instances of one job: one on each worker of the largest supported cluster.
    pub const INSTANCES_MAX: u32 = 100_000;
    /// The default time that a task has to exit after a stop request.
    pub const STOP_GRACE: Duration = Duration::from_secs(30);

    /// Creates version 1 of a job spec, with the default policies.
    #[must_use]
    pub fn new(name: JobName, class: Class, body: Bytes, count: Count) -> Self {
        Self {
            name,
            version: 1,
            task_version: 1,
            class,
            body,
            count,
            requirements: Requirements::default(),
            preferences: Preferences::default(),
            restart: RestartPolicy::default(),
            on_lost: LostPolicy::default(),
            update: UpdatePolicy::default(),
            stop_grace: Self::STOP_GRACE,
            stopped: false,
        }
    }

    /// Returns this spec as the successor of `previous`, with the next spec version. The task version also
    /// changes if the job class, the task body or the needs changed, or if a stopped job is started again.
    #[must_use]
    pub fn after(self, previous: &Self) -> Self {
        let version = previous.version.saturating_add(1);
        let is_same_task = self.has_task_of(previous) && (self.stopped || !previous.stopped);
        let task_version = if is_same_task { previous.task_version } else { version };
        Self { version, task_version, ..self }
    }

    pub(crate) fn has_task_of(&self, other: &Self) -> bool {
        (&self.class, &self.body) == (&other.class, &other.body)
            && self.requirements.needed() == other.requirements.needed()
    }

    /// Rebases a spec that was written without knowledge of `known`, so that it becomes the successor of
    /// `known`. Returns `None` if this spec is identical to `known` or already has a later version.
    #[must_use]
    pub fn rebased(&self, known: &Self) -> Option<Self> {
        (self.version <= known.version && self != known).then(|| self.clone().after(known))
    }

    /// Checks that the spec is within all limits.
    ///
    /// # Errors
    /// Returns the first [`SpecError`] found.
    pub fn check(&self) -> Result<(), SpecError> {
        if self.body.len() > Self::BODY_BYTES_MAX {
            return Err(SpecError::Body { length: self.body.len() });
        }
        let length = self.class.name.len();
        if length == 0 || length > Self::CLASS_NAME_BYTES_MAX {
            return Err(SpecError::Class { length });
        }
        let length = self.placement_bytes();
        if length > Self::PLACEMENT_BYTES_MAX {
            return Err(SpecError::Placement { length });
        }
        if let Count::Exactly(count) = self.count
            && count > Self::INSTANCES_MAX
        {
            return Err(SpecError::Count { count });
        }
        let (version, task_version) = (self.version, self.task_version);
        if task_version > version {
            return Err(SpecError::Versions { version, task_version });
        }
        self.restart.check()?;
        self.on_lost.check()?;
        self.update.check()?;
        check_duration("the stop grace period", self.stop_grace)?;
        Ok(())
    }

    fn placement_bytes(&self) -> usize {
        let class = self.requirements.class.as_ref().map_or(0, |class| class.name.len());
        let excluded: usize = self.requirements.excluded.iter().map(|node| node.as_str().len()).sum();
        let affinities = self.preferences.affinities().iter();
        let affinities: usize = affinities.map(|affinity| affinity.selector.to_string().len()).sum();
        let spreads = self.preferences.spreads().iter();
        let spreads: usize = spreads.map(|spread| spread.label.to_string().len()).sum();
        self.requirements.selector.to_string().len() + class + excluded + affinities + spreads
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> JobSpec {
        let class = Class { name: "shop.web".into(), version: 1 };
        JobSpec::new("web".parse().unwrap(), class, Bytes::from_static(b"8080"), Count::Exactly(3))
    }

    #[test]
    fn changing_the_task_raises_the_task_version() {
        let first = spec();
        let scaled = JobSpec { count: Count::Exactly(5), ..first.clone() }.after(&first);
        assert_eq!((scaled.version, scaled.task_version), (2, 1));
        let changed = JobSpec { body: Bytes::from_static(b"8081"), ..scaled.clone() }.after(&scaled);
        assert_eq!((changed.version, changed.task_version), (3, 3));
        let stopped = JobSpec { stopped: true, ..changed.clone() }.after(&changed);
        assert_eq!((stopped.version, stopped.task_version), (4, 3));
        let started = JobSpec { stopped: false, ..stopped.clone() }.after(&stopped);
        assert_eq!(
            (started.version, started.task_version),
            (5, 5),
            "starting a stopped job needs a new task version"
        );
    }

    #[test]
    fn changing_the_needs_raises_the_task_version() {
        let requirements = Requirements::default().needs(&"cores=1".parse().unwrap()).unwrap();
        assert_eq!(JobSpec { requirements, ..spec() }.after(&spec()).task_version, 2);
    }

    #[test]
    fn stale_spec_is_rebased_on_the_known_version() {
        let known = JobSpec { version: 7, task_version: 6, ..spec() };
        assert_eq!(known.rebased(&known), None);
        assert_eq!(known.clone().after(&known).rebased(&known), None);
        let stale = JobSpec { body: Bytes::from_static(b"8081"), ..spec() };
        let rebased = stale.rebased(&known).unwrap();
        assert_eq!((rebased.version, rebased.task_version, &rebased.body), (8, 8, &stale.body));
        let same_version = JobSpec { count: Count::Exactly(9), ..known.clone() };
        assert_eq!(
            same_version.rebased(&known).map(|spec| (spec.version, spec.count)),
            Some((8, Count::Exactly(9)))
        );
    }

    #[test]
    fn specs_beyond_the_limits_are_rejected() {
        assert_eq!(spec().check(), Ok(()));
        let long = JobSpec { body: Bytes::from(vec![0; JobSpec::BODY_BYTES_MAX + 1]), ..spec() };
        assert_eq!(long.check(), Err(SpecError::Body { length: 32_769 }));
        let nameless = JobSpec { class: Class { name: String::new(), version: 1 }, ..spec() };
        assert_eq!(nameless.check(), Err(SpecError::Class { length: 0 }));
        let many = JobSpec { count: Count::Exactly(100_001), ..spec() };
        assert_eq!(many.check(), Err(SpecError::Count { count: 100_001 }));
        let endless = JobSpec { stop_grace: Duration::MAX, ..spec() };
        assert_eq!(endless.check(), Err(SpecError::Policy(PolicyError::TooLong("the stop grace period"))));
        let label = format!("a{}", "b".repeat(60));
        let selector: phalanx_placement::Selector = vec![label; 60].join(" && ").parse().unwrap();
        let preferences = (0..5)
            .fold(Preferences::default(), |preferences, _| preferences.prefer(selector.clone(), 1).unwrap());
        let oversized = JobSpec { preferences, ..spec() };
        assert!(matches!(oversized.check(), Err(SpecError::Placement { .. })));
    }

    #[test]
    fn largest_spec_fits_in_64_kib() {
        let selector = format!("a{}", "b".repeat(60));
        let mut largest = spec();
        largest.body = Bytes::from(vec![7; JobSpec::BODY_BYTES_MAX]);
        largest.requirements.selector = vec![selector; 60].join(" && ").parse().unwrap();
        assert_eq!(largest.check(), Ok(()));
        let bytes = postcard::to_vec(&largest).unwrap();
        assert!(bytes.len() + phalanx_base::fields::FIELDS_BYTES_MAX < 64 << 10, "{}", bytes.len());
        assert_eq!(postcard::from_bytes::<JobSpec>(&bytes), Ok(largest));
    }
}
