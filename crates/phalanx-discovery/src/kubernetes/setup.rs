//! Determines the API server's address and the credentials for it. Explicit options come first, then the
//! Pod's environment variables and service account files, then the kubeconfig.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use reqwest::Url;

use super::error::{ApiError, KubernetesError};
use super::{Kubernetes, SERVICE_ACCOUNT_DIRECTORY, kubeconfig};
use crate::http::{HttpError, TlsFiles, read_file, read_secret};

/// The settings for connecting and authenticating to a Kubernetes API server.
pub(super) struct Access {
    pub(super) server: String,
    /// The kubeconfig's namespace. `None` means the one in the service account's namespace file.
    pub(super) namespace: Option<String>,
    pub(super) token: Token,
    pub(super) tls: TlsFiles,
}

/// The source of the bearer token for the Kubernetes API.
pub(super) enum Token {
    /// A token file, which is read at each request because the token may be rotated.
    File(PathBuf),
    Text(String),
    /// No token: the client certificate identifies the user.
    None,
    /// The kubeconfig has no supported credentials. Holds the error message.
    Unsupported(String),
}

impl Token {
    /// Returns the current bearer token, or `None` if no token is needed.
    pub(super) fn read(&self) -> Result<Option<String>, ApiError> {
        match self {
            Self::File(path) => read_secret(path).map(Some).map_err(|error| setup_error(&error)),
            Self::Text(token) => Ok(Some(token.clone())),
            Self::None => Ok(None),
            Self::Unsupported(why) => Err(ApiError::Setup(why.clone())),
        }
    }
}

fn setup_error(error: &HttpError) -> ApiError {
    ApiError::Setup(error.to_string())
}

/// Builds the connection settings from the strategy's options, the environment and, outside a Pod, the
/// kubeconfig.
pub(super) fn access(strategy: &Kubernetes) -> Result<Access, ApiError> {
    let server = match &strategy.server {
        Some(server) => Some(server.clone()),
        None => in_cluster_server()?,
    };
    let account = Path::new(SERVICE_ACCOUNT_DIRECTORY);
    let mut access = match server {
        Some(server) => Access {
            server,
            namespace: None,
            token: Token::File(account.join("token")),
            tls: TlsFiles { ca: Some(account.join("ca.crt").into()), ..TlsFiles::default() },
        },
        None => kubeconfig::access(&kubeconfigs()?).map_err(ApiError::Setup)?,
    };
    if let Some(path) = &strategy.token_file {
        (access.token, access.tls.identity) = (Token::File(path.clone()), None);
    }
    if let Some(path) = &strategy.ca_file {
        access.tls.ca = Some(path.clone().into());
    }
    access.tls.invalid = strategy.invalid_certificates.clone();
    Ok(access)
}

/// Reads the Pod's namespace from the service account's namespace file.
pub(super) fn own_namespace() -> Result<String, ApiError> {
    read_secret(&Path::new(SERVICE_ACCOUNT_DIRECTORY).join("namespace")).map_err(|error| setup_error(&error))
}

/// Reads each existing kubeconfig file that `kubectl` would read.
fn kubeconfigs() -> Result<Vec<(PathBuf, Vec<u8>)>, ApiError> {
    let named = std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty());
    let paths: Vec<PathBuf> = match named {
        Some(paths) => std::env::split_paths(&paths).filter(|path| !path.as_os_str().is_empty()).collect(),
        None => std::env::home_dir().map(|home| home.join(".kube/config")).into_iter().collect(),
    };
    let existing = paths.iter().filter(|path| path.exists());
    let files = existing.map(|path| Ok((path.clone(), read_file(path)?))).collect::<Result<Vec<_>, _>>();
    let files = files.map_err(|error| setup_error(&error))?;
    if files.is_empty() {
        let paths: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
        let searched = paths.join(", ");
        return Err(ApiError::Setup(format!(
            "KUBERNETES_SERVICE_HOST is not set, so this is not a Pod, and there is no kubeconfig \
             (looked for {searched})"
        )));
    }
    Ok(files)
}

/// Validates an API server URL, which may include a proxy's path, and returns it without a trailing `/`.
pub(super) fn server(text: &str) -> Result<String, KubernetesError> {
    let invalid = || KubernetesError::Server { text: text.chars().take(200).collect() };
    let url = Url::parse(text).map_err(|_| invalid())?;
    let plain = url.username().is_empty() && url.password().is_none();
    let plain = plain && url.query().is_none() && url.fragment().is_none();
    if url.scheme() != "https" || url.host_str().is_none() || !plain {
        return Err(invalid());
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Returns the API server URL from a Pod's environment variables, or `None` outside a Pod.
fn in_cluster_server() -> Result<Option<String>, ApiError> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST"), variable("KUBERNETES_SERVICE_PORT"));
    host.map(|host| server_url(&host, port.as_deref())).transpose()
}

fn server_url(host: &str, port: Option<&str>) -> Result<String, ApiError> {
    let port = port.unwrap_or("443");
    let url = match host.parse::<Ipv6Addr>() {
        Ok(ip) => format!("https://[{ip}]:{port}"),
        Err(_) => format!("https://{host}:{port}"),
    };
    server(&url).map_err(|error| ApiError::Setup(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_url_is_built_from_host_and_port() {
        let url = |host, port| server_url(host, port).unwrap();
        assert_eq!(url("10.96.0.1", Some("6443")), "https://10.96.0.1:6443");
        assert_eq!(url("fd00::1", None), "https://[fd00::1]");
        assert_eq!(url("kubernetes.default.svc", Some("443")), "https://kubernetes.default.svc");
        assert!(server_url("a b", None).is_err());
        assert!(server_url("a", Some("x")).is_err());
    }

    #[test]
    fn server_url_must_be_plain_https() {
        assert_eq!(server("https://a:6443/k8s/clusters/one/").unwrap(), "https://a:6443/k8s/clusters/one");
        for invalid in ["http://a", "a:6443", "", "https://", "https://u:p@a", "https://a?b=c", "https://a#b"]
        {
            assert!(server(invalid).is_err(), "{invalid}");
        }
    }
}
