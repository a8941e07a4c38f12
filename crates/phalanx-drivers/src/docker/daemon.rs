//! Connects to the Docker daemon and interprets its responses.

use std::path::Path;
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::InspectContainerOptions;
use bollard::{API_DEFAULT_VERSION, Docker as Api};
use tokio::time::sleep;

use super::error::{DockerError, shortened};

/// How long the daemon may take to start responding, in seconds. Generous, because its disk may be slow.
const RESPONSE_TIMEOUT_S: u64 = 120;

/// The maximum number of queries about a container that is in a transitional state.
const STATE_ATTEMPTS_MAX: u32 = 100;
const STATE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Connects to the daemon and negotiates an API version. Later calls reconnect as needed, so the client
/// survives daemon restarts.
pub(super) async fn connect(socket: &Path) -> Result<Api, DockerError> {
    let path = socket.to_string_lossy();
    let api =
        Api::connect_with_unix(&path, RESPONSE_TIMEOUT_S, API_DEFAULT_VERSION).map_err(to_docker_error)?;
    api.negotiate_version().await.map_err(to_docker_error)
}

/// Runs a container state query, retrying while the state is transitional. Podman briefly reports `stopped`
/// between exit and cleanup, a state that the Docker API does not define.
pub(super) async fn retry_transitional_state<T, F>(query: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for _ in 1..STATE_ATTEMPTS_MAX {
        match query().await {
            Err(error) if error.to_string().contains("`stopped`") => sleep(STATE_RETRY_DELAY).await,
            result => return result,
        }
    }
    query().await
}

/// Inspects a container, retrying while it is in a transitional state.
pub(super) async fn inspect(api: &Api, container: &str) -> Result<ContainerInspectResponse, Error> {
    retry_transitional_state(|| api.inspect_container(container, None::<InspectContainerOptions>)).await
}

/// Converts a Docker client error into a [`DockerError`].
pub(super) fn to_docker_error(error: Error) -> DockerError {
    match error {
        Error::DockerResponseServerError { status_code, message } => from_response(status_code, &message),
        Error::DockerStreamError { error } => from_response(500, &error),
        Error::JsonDataError { .. } | Error::JsonSerdeError { .. } | Error::APIVersionParseError {} => {
            DockerError::Api { status: 200, text: format!("cannot parse the response: {error}") }
        }
        other => DockerError::DaemonAbsent(shortened(&other.to_string())),
    }
}

impl crate::fault::Fault for DockerError {
    fn lacks_resources(&self) -> bool {
        match self {
            Self::NoSpace(_) => true,
            Self::DaemonAbsent(text) | Self::Invalid(text) => crate::fault::reported(text).lacks_resources(),
            _ => false,
        }
    }
}

fn from_response(status: u16, text: &str) -> DockerError {
    let text = shortened(text);
    if text.contains("no space left on device") || text.contains("disk quota exceeded") {
        return DockerError::NoSpace(text);
    }
    DockerError::Api { status, text }
}

/// Returns whether the error means that the container is not running. Podman has no dedicated status code for
/// this.
pub(super) fn is_not_running(error: &Error) -> bool {
    match error {
        Error::DockerResponseServerError { status_code: 409, .. } => true,
        Error::DockerResponseServerError { message, .. } => message.contains("container state improper"),
        _ => false,
    }
}

/// Returns whether the daemon is Podman.
pub(super) async fn is_podman(api: &Api) -> Result<bool, DockerError> {
    let components = api.version().await.map_err(to_docker_error)?.components.unwrap_or_default();
    Ok(components.iter().any(|component| component.name.starts_with("Podman")))
}

/// Returns whether a daemon warning means that a resource limit is not enforced. The daemon calls such a
/// limit "discarded" and continues without it.
pub(super) fn is_limit_discarded(warning: &str) -> bool {
    let warning = warning.to_lowercase();
    warning.contains("discarded") && !warning.contains("published ports")
}

/// Returns whether the daemon responded with 404 Not Found.
pub(super) fn is_not_found(error: &Error) -> bool {
    matches!(error, Error::DockerResponseServerError { status_code: 404, .. })
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[test]
    fn daemon_errors_are_classified() {
        let server = |status_code, message: &str| {
            to_docker_error(Error::DockerResponseServerError { status_code, message: message.to_owned() })
        };
        assert!(matches!(server(500, "write x: no space left on device"), DockerError::NoSpace(_)));
        assert_eq!(server(409, "busy"), DockerError::Api { status: 409, text: "busy".into() });
        assert!(matches!(to_docker_error(Error::RequestTimeoutError), DockerError::DaemonAbsent(_)));
        let absent = Error::SocketNotFoundError("/no/socket".into());
        assert!(
            matches!(to_docker_error(absent), DockerError::DaemonAbsent(text) if text.contains("/no/socket"))
        );
    }

    #[test]
    fn discarded_limit_warnings_are_recognized() {
        for (broken, limit) in [("memory limit", "Limitation"), ("pids limit", "PIDs limit")] {
            let warning = format!(
                "Your kernel does not support {broken} capabilities or the cgroup is not mounted. {limit} discarded."
            );
            assert!(is_limit_discarded(&warning), "{warning}");
        }
        assert!(!is_limit_discarded("Published ports are discarded when using host network mode"));
        assert!(!is_limit_discarded(
            "Your kernel does not support swap limit capabilities. Memory limited without swap."
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn transitional_state_is_retried() {
        let attempts = std::cell::Cell::new(0);
        let respond = |known_from: u32| {
            attempts.set(attempts.get() + 1);
            let unknown = || Error::DockerStreamError { error: "unknown variant `stopped`".into() };
            if attempts.get() < known_from { Err(unknown()) } else { Ok("exited") }
        };
        assert_eq!(retry_transitional_state(|| ready(respond(3))).await.unwrap(), "exited");
        assert_eq!(attempts.replace(0), 3);
        assert!(retry_transitional_state(|| ready(respond(u32::MAX))).await.is_err());
        assert_eq!(attempts.get(), STATE_ATTEMPTS_MAX);
    }

    #[tokio::test]
    async fn missing_socket_is_daemon_absent() {
        let directory = tempfile::tempdir().unwrap();
        let error = connect(&directory.path().join("docker.sock")).await.unwrap_err();
        assert!(matches!(error, DockerError::DaemonAbsent(_)), "{error:?}");
    }
}
