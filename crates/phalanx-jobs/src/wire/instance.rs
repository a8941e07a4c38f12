//! The identity of one attempt of a job instance. A supervisor starts tasks under it, and a worker uses it
//! for fencing.
//!
//! A task ID identifies only a single start. A supervisor starts the same instance repeatedly, possibly from
//! another control node that does not know what the previous one did. The attempt number puts these starts in
//! order.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum length of a job's name in bytes. The name is sent with every task start and listing.
pub const JOB_NAME_BYTES_MAX: usize = 128;

/// The maximum length of an instance's name in bytes. The name is a number or a node's name.
pub const INSTANCE_NAME_BYTES_MAX: usize = 64;

/// One attempt of one instance of a job. The job's supervisor gives an instance's attempts increasing
/// numbers, regardless of where they run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "UncheckedInstance")]
pub struct Instance {
    job: String,
    name: String,
    attempt: u64,
}

/// Why a job or instance name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstanceError {
    /// The job's name is empty, is too long, or contains a control character.
    #[error("a job name must be 1 to {JOB_NAME_BYTES_MAX} bytes long and contain no control characters")]
    Job,
    /// The instance's name is empty, is too long, or contains a control character.
    #[error(
        "an instance name must be 1 to {INSTANCE_NAME_BYTES_MAX} bytes long and contain no control \
         characters"
    )]
    Name,
}

/// The deserialized fields of an [`Instance`] before validation.
#[derive(Deserialize)]
struct UncheckedInstance {
    job: String,
    name: String,
    attempt: u64,
}

impl TryFrom<UncheckedInstance> for Instance {
    type Error = InstanceError;

    fn try_from(unchecked: UncheckedInstance) -> Result<Self, InstanceError> {
        Self::new(unchecked.job, unchecked.name, unchecked.attempt)
    }
}

impl Instance {
    /// Creates the identity of attempt number `attempt` of the instance `name` of `job`.
    ///
    /// # Errors
    ///
    /// Returns an [`InstanceError`] if either name is empty, is too long, or contains a control character.
    pub fn new(job: impl Into<String>, name: impl Into<String>, attempt: u64) -> Result<Self, InstanceError> {
        let job = job.into();
        let name = name.into();
        if !is_name(&job, JOB_NAME_BYTES_MAX) {
            return Err(InstanceError::Job);
        }
        if !is_name(&name, INSTANCE_NAME_BYTES_MAX) {
            return Err(InstanceError::Name);
        }
        Ok(Self { job, name, attempt })
    }

    /// Returns the job's name.
    #[must_use]
    pub fn job(&self) -> &str {
        &self.job
    }

    /// Returns the instance's name, which is a number or a node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the attempt number.
    #[must_use]
    pub fn attempt(&self) -> u64 {
        self.attempt
    }
}

fn is_name(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && !text.chars().any(char::is_control)
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}#{}", self.job, self.name, self.attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_short_and_printable() {
        let instance = Instance::new("web", "0", 3).unwrap();
        assert_eq!(instance.to_string(), "web/0#3");
        let longest = Instance::new("j".repeat(JOB_NAME_BYTES_MAX), "n".repeat(INSTANCE_NAME_BYTES_MAX), 0);
        assert!(longest.is_ok());
        assert_eq!(Instance::new("", "0", 1), Err(InstanceError::Job));
        assert_eq!(Instance::new("j".repeat(JOB_NAME_BYTES_MAX + 1), "0", 1), Err(InstanceError::Job));
        assert_eq!(Instance::new("web", "a\nb", 1), Err(InstanceError::Name));
        assert_eq!(
            Instance::new("web", "n".repeat(INSTANCE_NAME_BYTES_MAX + 1), 1),
            Err(InstanceError::Name)
        );
    }

    #[test]
    fn names_are_validated_on_deserialization() {
        let decode = |job: &str, name: &str| {
            postcard::from_bytes::<Instance>(&postcard::to_vec(&(job, name, 7_u64)).unwrap())
        };
        assert_eq!(decode("web", "0"), Ok(Instance::new("web", "0", 7).unwrap()));
        assert!(decode("web", "").is_err());
        assert!(decode(&"j".repeat(JOB_NAME_BYTES_MAX + 1), "0").is_err());
    }
}
