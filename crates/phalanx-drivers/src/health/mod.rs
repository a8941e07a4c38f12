//! Health checks: how a worker finds out whether what it runs does its work.
//!
//! The driver that runs the program makes the checks, since it is beside it. Each answer goes to the worker, whom supervisors ask
//! (`TaskContext::note_health`). A program that fails too many in a row is stopped, and its task has failed.

mod course;
mod listeners;
mod reach;
mod text;

use std::fmt;
use std::time::Duration;

pub(crate) use course::Course;
pub(crate) use reach::{late, reach};
pub(crate) use text::{NAME, read};

/// The longest time between two checks, and for one of them.
const TIME_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The shortest time between two checks: what makes more of them keeps the machine busy.
const EVERY_MIN: Duration = Duration::from_millis(100);

/// How many letters of a command are shown.
const SHOWN_MAX: usize = 60;

/// A way to find out whether a program does its work, and what follows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthCheck {
    /// What is tried.
    pub probe: Probe,
    /// The time from the end of a check to the next one.
    pub every: Duration,
    /// How long one may take; then it has failed.
    pub timeout: Duration,
    /// How many failures in a row end the task as failed.
    pub failures_max: u32,
    /// For how long failures do not count, until the first success.
    pub start_period: Duration,
}

/// What is tried.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Probe {
    /// A program with its arguments, beside the one that is checked and as that runs: it is well with exit code 0.
    Command(Vec<String>),
    /// Something listens at this TCP port of the worker's machine, on any of its addresses.
    Port(u16),
    /// A GET at this port and path of the worker's machine is answered with a status from 200 to 399.
    Http {
        /// The port.
        port: u16,
        /// The path, from the `/` on.
        path: String,
    },
}

/// Why a check cannot be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HealthError {
    /// The command has no program.
    #[error("the command names no program: give its name, then its arguments")]
    NoProgram,
    /// No program can have such an argument.
    #[error("an argument of the command has a NUL: no program can have that")]
    Nul,
    /// The path of the question by HTTP is none.
    #[error("{0:?} is no path: begin it with a / and write what is not ASCII as %20")]
    Path(String),
    /// There is no such port.
    #[error("0 is no port: use one from 1 to 65535")]
    Port,
    /// The worker does not reach this port of a container.
    #[error(
        "the worker does not reach port {0} of the container: publish it by `ports`, and name the port of the host; or use a command"
    )]
    Unpublished(u16),
    /// The times do not make sense.
    #[error("a check needs 100ms or more between two, and a timeout: at most a day each")]
    Times,
    /// No failure at all may happen.
    #[error("0 failures end every task: use 1 or more")]
    Failures,
    /// Another version of the program has written it.
    #[error("the health check is of a version that this worker does not know: upgrade the worker")]
    Unknown,
}

impl HealthCheck {
    /// A check each ten seconds that may take two. Three failures in a row end the task; those of the first thirty seconds do not count.
    #[must_use]
    pub fn new(probe: Probe) -> Self {
        Self {
            probe,
            every: Duration::from_secs(10),
            timeout: Duration::from_secs(2),
            failures_max: 3,
            start_period: Duration::from_secs(30),
        }
    }

    /// Whether it can be.
    ///
    /// # Errors
    /// The first [`HealthError`].
    pub fn check(&self) -> Result<(), HealthError> {
        match &self.probe {
            Probe::Command(words) if words.first().is_none_or(String::is_empty) => {
                return Err(HealthError::NoProgram);
            }
            Probe::Command(words) if words.iter().any(|word| word.contains('\0')) => {
                return Err(HealthError::Nul);
            }
            Probe::Port(0) | Probe::Http { port: 0, .. } => return Err(HealthError::Port),
            Probe::Http { path, .. } if !is_path(path) => return Err(HealthError::Path(path.clone())),
            _ => {}
        }
        let is_time = |time: Duration| time <= TIME_MAX;
        if self.every < EVERY_MIN || self.timeout.is_zero() {
            return Err(HealthError::Times);
        }
        if ![self.every, self.timeout, self.start_period].into_iter().all(is_time) {
            return Err(HealthError::Times);
        }
        if self.failures_max == 0 { Err(HealthError::Failures) } else { Ok(()) }
    }
}

fn is_path(path: &str) -> bool {
    path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic())
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(words) => {
                let words = words.join(" ");
                let shown: String = words.chars().take(SHOWN_MAX).collect();
                write!(f, "{shown}{}", if shown.len() < words.len() { "…" } else { "" })
            }
            Self::Port(port) => write!(f, "port {port}"),
            Self::Http { port, path } => write!(f, "http {port}{path}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_is_refused_with_the_reason() {
        let http = |path: &str| Probe::Http { port: 80, path: path.to_owned() };
        for (probe, error) in [
            (Probe::Command(vec![]), HealthError::NoProgram),
            (Probe::Command(vec![String::new(), "x".into()]), HealthError::NoProgram),
            (Probe::Command(vec!["a".into(), "\0".into()]), HealthError::Nul),
            (Probe::Port(0), HealthError::Port),
            (http("x"), HealthError::Path("x".into())),
            (http("/a b"), HealthError::Path("/a b".into())),
            (http("/\r\nX: y"), HealthError::Path("/\r\nX: y".into())),
        ] {
            assert_eq!(HealthCheck::new(probe).check(), Err(error));
        }
        let usual = || HealthCheck::new(http("/health?deep=1"));
        assert_eq!(usual().check(), Ok(()));
        let never = HealthCheck { failures_max: 0, ..usual() };
        assert_eq!(never.check(), Err(HealthError::Failures));
        for times in [
            HealthCheck { every: Duration::ZERO, ..usual() },
            HealthCheck { timeout: Duration::ZERO, ..usual() },
            HealthCheck { start_period: Duration::MAX, ..usual() },
        ] {
            assert_eq!(times.check(), Err(HealthError::Times));
        }
    }

    #[test]
    fn a_long_command_is_shown_by_its_begin() {
        let shown = Probe::Command(vec!["sh".into(), "-c".into(), "ä".repeat(99)]).to_string();
        assert!(shown.starts_with("sh -c ää") && shown.ends_with("ä…"), "{shown}");
        assert_eq!(Probe::Port(80).to_string(), "port 80");
    }
}
