//! The errors of the Docker driver.

use serde::{Deserialize, Serialize};

use super::class::Finished;

/// The maximum length in bytes of daemon text included in an error.
const TEXT_BYTES_MAX: usize = 512;

/// An error from a container or image operation. Unless a variant says otherwise, nothing was started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DockerError {
    /// The daemon is unreachable. Any container that was already created is removed when the daemon is back.
    #[error("cannot reach the worker's Docker daemon ({0}): start it, or set its socket in the policy")]
    DaemonAbsent(String),
    /// The policy does not allow this image. If the image came in an uploaded archive, part of the archive
    /// may have been loaded, but nothing was loaded under this image name.
    #[error(
        "the worker's policy does not allow the image {0:?}: use another image, or allow it in the policy"
    )]
    ImageNotAllowed(String),
    /// The image exists neither on the worker nor in its registry.
    #[error("image {0:?} not found: pull it, load it, or check its name")]
    ImageNotFound(String),
    /// Pulling an image failed.
    #[error("cannot pull {image:?}: {text}")]
    PullFailed {
        /// The image's reference.
        image: String,
        /// The daemon's error message.
        text: String,
    },
    /// The uploaded image archive could not be loaded.
    #[error("cannot load the image archive: {0}")]
    LoadFailed(String),
    /// The uploaded image archive is larger than the policy allows.
    #[error("the image archive exceeds the worker's limit of {0} bytes")]
    ArchiveTooLarge(u64),
    /// The daemon's disk is full.
    #[error("the disk of the worker's Docker daemon is full: free some space ({0})")]
    NoSpace(String),
    /// The policy does not allow a requested option or operation.
    #[error("the worker's policy does not allow {0}: omit it, or allow it in the policy")]
    Refused(String),
    /// A field of the request is malformed or exceeds its size limit.
    #[error("invalid container request: {0}")]
    Invalid(String),
    /// The worker already runs the maximum number of containers.
    #[error("the worker has reached its limit of running containers ({0}): try again when one has exited")]
    TooMany(u32),
    /// The worker already keeps the maximum number of exited containers.
    #[error("the worker has reached its limit of kept containers ({0}): remove one")]
    TooManyKept(u32),
    /// The signal number is invalid. Nothing was sent.
    #[error("unknown signal {0}: use a number from 1 to 64")]
    NoSuchSignal(i32),
    /// The task has no running container.
    #[error("the task has no running container")]
    NotRunning,
    /// The worker has no orphan container with this ID.
    #[error("the worker has no orphan container {0:?}: list its orphans to find the ID")]
    NoSuchContainer(String),
    /// The daemon became unreachable while the container ran and did not return in time. The container is
    /// removed when the worker next starts.
    #[error(
        "lost the connection to the worker's Docker daemon and cannot reconnect ({0}): check the daemon \
         on that machine"
    )]
    DaemonLost(String),
    /// Another program removed the container while it was running.
    #[error("another program removed the container while it ran")]
    ContainerGone,
    /// The daemon returned an error.
    #[error("the worker's Docker daemon returned status {status}: {text}")]
    Api {
        /// The HTTP status code.
        status: u16,
        /// The daemon's error message, possibly truncated.
        text: String,
    },
    /// The task was stopped before its container started.
    #[error("the task was stopped before its container started")]
    Stopped,
    /// The worker is shutting down.
    #[error("the worker is shutting down")]
    ShuttingDown,
    /// The container failed its health check, timed out, or exited with a nonzero code although
    /// [`Run::must_succeed`](super::Run::must_succeed) was set.
    #[error("the container exited with code {}", .0.exit_code)]
    ExitedBadly(Box<Finished>),
    /// The worker has no output for this task, or has discarded it.
    #[error(
        "the output of this task is not available on the worker: see the task's result for its last lines"
    )]
    NoSuchOutput,
}

impl DockerError {
    /// Returns the reason shown to operators for a task that ends with this error, or `None` if the exit
    /// status is more informative.
    pub(super) fn end_reason(&self, is_container: bool) -> Option<String> {
        match self {
            Self::ExitedBadly(_) | Self::ShuttingDown => None,
            Self::DaemonLost(_) | Self::ContainerGone => Some(self.to_string()),
            _ if is_container => Some(format!("not started: {self}")),
            _ => Some(self.to_string()),
        }
    }
}

/// Truncates a daemon message to the length allowed in an error.
pub(super) fn shortened(text: &str) -> String {
    let mut end = text.len().min(TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated_at_char_boundary() {
        let text = format!("x{}", "é".repeat(TEXT_BYTES_MAX));
        let cut = shortened(&text);
        assert!(cut.len() == TEXT_BYTES_MAX - 1 && text.starts_with(&cut));
        assert_eq!(shortened("short\n"), "short");
    }
}
