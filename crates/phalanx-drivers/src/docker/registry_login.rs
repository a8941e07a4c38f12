//! The user name and password for an image's registry.

use std::fmt;

use bollard::Docker as Api;
use bollard::auth::DockerCredentials;
use bollard::errors::Error;

use super::error::DockerError;
use super::reference::Reference;

/// A login from the vault. `Debug` omits it.
pub(super) struct RegistryLogin {
    user: String,
    password: String,
}

impl RegistryLogin {
    /// The entry among a task's secrets that goes to the registry instead of the container.
    pub(super) const VARIABLE: &str = "PHALANX_REGISTRY_LOGIN";

    /// Parses the value of the secret `name`.
    pub(super) fn parse(name: &str, value: &[u8]) -> Result<Self, DockerError> {
        match str::from_utf8(value).ok().and_then(|text| text.trim_end_matches(['\r', '\n']).split_once(':'))
        {
            Some((user, password)) if !user.is_empty() && !password.is_empty() => {
                Ok(Self { user: user.to_owned(), password: password.to_owned() })
            }
            _ => Err(DockerError::Invalid(format!(
                "the secret {name} is not a registry login: store it as USER:PASSWORD"
            ))),
        }
    }

    pub(super) fn credentials(&self, image: &Reference) -> DockerCredentials {
        DockerCredentials {
            username: Some(self.user.clone()),
            password: Some(self.password.clone()),
            serveraddress: image.name.split('/').next().map(str::to_owned),
            ..DockerCredentials::default()
        }
    }

    /// Hides the password in an error, in which a registry may have repeated it.
    pub(super) fn mask(&self, error: &mut Error) {
        if let Error::DockerResponseServerError { message: text, .. }
        | Error::DockerStreamError { error: text } = error
        {
            *text = text.replace(&self.password, "***");
        }
    }
}

impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryLogin").finish_non_exhaustive()
    }
}

/// Returns a client that sends logins in URL-safe Base64. Bollard uses the standard alphabet, so the daemon
/// would ignore some passwords that contain `?`, `>` or `~`.
pub(super) fn client(api: &Api) -> Api {
    api.clone().with_request_modifier(|mut request| {
        if let Some(header) = request.headers_mut().get_mut("x-registry-auth") {
            let text = header.to_str().unwrap_or_default().replace('+', "-").replace('/', "_");
            if let Ok(value) = text.parse() {
                *header = value;
            }
        }
        request
    })
}
