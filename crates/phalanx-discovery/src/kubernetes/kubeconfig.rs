//! Parses kubeconfig files, for nodes that run outside a Kubernetes cluster. Does no I/O.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::setup::{Access, Token, server};
use crate::http::{Pem, TlsFiles};

/// One kubeconfig file. Unknown fields are ignored.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Configuration {
    current_context: Option<String>,
    contexts: Option<Vec<Named<Context>>>,
    clusters: Option<Vec<Named<Cluster>>>,
    users: Option<Vec<Named<User>>>,
}

#[derive(Debug, Deserialize)]
struct Named<T> {
    name: String,
    #[serde(alias = "context", alias = "cluster", alias = "user")]
    value: Option<T>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
    namespace: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
    insecure_skip_tls_verify: bool,
    tls_server_name: Option<String>,
    proxy_url: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct User {
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<String>,
    username: Option<String>,
    exec: Option<IgnoredAny>,
    auth_provider: Option<IgnoredAny>,
}

impl std::fmt::Debug for User {
    /// Omits all fields, because nearly all of them are secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").finish_non_exhaustive()
    }
}

/// Returns the connection settings of the current context. As in `kubectl`, the first file that defines a
/// value wins.
pub(super) fn access(files: &[(PathBuf, Vec<u8>)]) -> Result<Access, String> {
    let mut read = Vec::new();
    for (path, text) in files {
        // Report only the line number, because the parser's message may quote a secret.
        let invalid = |error: serde_yaml_ng::Error| {
            let location =
                error.location().map(|location| format!(" at line {}", location.line())).unwrap_or_default();
            format!("{} is not a valid kubeconfig{location}", path.display())
        };
        let configuration: Option<Configuration> = serde_yaml_ng::from_slice(text).map_err(invalid)?;
        read.push((path.as_path(), configuration.unwrap_or_default()));
    }
    let current =
        read.iter().find_map(|(_, read)| read.current_context.as_ref().filter(|name| !name.is_empty()));
    let current =
        current.ok_or("the kubeconfig has no current-context: run `kubectl config use-context NAME`")?;
    let (_, context) = find(&read, "context", current, |read| read.contexts.as_ref())?;
    let (cluster_file, cluster) = find(&read, "cluster", &context.cluster, |read| read.clusters.as_ref())?;
    let (user_file, user) = find(&read, "user", &context.user, |read| read.users.as_ref())?;
    let mut access = cluster_access(cluster, cluster_file)?;
    (access.token, access.tls.identity) = credential(user, &context.user, user_file)?;
    let namespace = context.namespace.clone().filter(|namespace| !namespace.is_empty());
    access.namespace = Some(namespace.unwrap_or_else(|| "default".to_owned()));
    Ok(access)
}

fn find<'a, T>(
    read: &'a [(&'a Path, Configuration)],
    what: &str,
    name: &str,
    section: impl Fn(&'a Configuration) -> Option<&'a Vec<Named<T>>>,
) -> Result<(&'a Path, &'a T), String> {
    let mut all = read
        .iter()
        .flat_map(|(path, read)| section(read).into_iter().flatten().map(move |entry| (*path, entry)));
    let found =
        all.find_map(|(path, entry)| Some((path, entry.value.as_ref().filter(|_| entry.name == name)?)));
    found.ok_or_else(|| format!("the kubeconfig has no {what} {name:?}, which its current context refers to"))
}

fn cluster_access(cluster: &Cluster, file: &Path) -> Result<Access, String> {
    let given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    for (is_given, option, hint) in [
        (cluster.insecure_skip_tls_verify, "insecure-skip-tls-verify", "give api and ca-file"),
        (
            given(&cluster.tls_server_name),
            "tls-server-name",
            "give api with a name that is in the server's certificate",
        ),
        (given(&cluster.proxy_url), "proxy-url", "give api with an address that is directly reachable"),
    ] {
        if is_given {
            return Err(format!("{option} in the kubeconfig {} is not supported: {hint}", file.display()));
        }
    }
    let server = server(&cluster.server).map_err(|error| error.to_string())?;
    let ca = pem(file, &cluster.certificate_authority_data, &cluster.certificate_authority)?;
    Ok(Access { server, namespace: None, token: Token::None, tls: TlsFiles { ca, ..TlsFiles::default() } })
}

/// A kubeconfig user's bearer token, and client certificate and key.
type Credential = (Token, Option<(Pem, Pem)>);

fn credential(user: &User, name: &str, file: &Path) -> Result<Credential, String> {
    let certificate = pem(file, &user.client_certificate_data, &user.client_certificate)?;
    let key = pem(file, &user.client_key_data, &user.client_key)?;
    let identity = certificate.zip(key);
    let token = match (&user.token_file, &user.token) {
        (Some(path), _) if !path.as_os_str().is_empty() => Token::File(resolve_path(file, path)),
        (_, Some(token)) if !token.is_empty() => Token::Text(token.clone()),
        _ if identity.is_some() => Token::None,
        _ => {
            let method = match user {
                User { exec: Some(_), .. } => "an exec plugin",
                User { auth_provider: Some(_), .. } => "an auth-provider",
                User { username: Some(_), .. } => "a password",
                _ => "no credentials",
            };
            Token::Unsupported(format!(
                "the user {name:?} in the kubeconfig {} authenticates with {method}, but only a token \
                 or a client certificate is supported: create a token for token-file with `kubectl \
                 create token SERVICEACCOUNT`",
                file.display()
            ))
        }
    };
    Ok((token, identity))
}

/// Returns the source of a certificate or key. Inline base64 data takes precedence over a path.
fn pem(file: &Path, data: &Option<String>, path: &Option<PathBuf>) -> Result<Option<Pem>, String> {
    if let Some(data) = data.as_ref().filter(|data| !data.is_empty()) {
        let pem = STANDARD.decode(data.trim());
        let pem =
            pem.map_err(|_| format!("a certificate or key in {} is not valid base64", file.display()))?;
        return Ok(Some(Pem::Embedded { file: file.to_owned(), pem }));
    }
    Ok(path.as_ref().filter(|path| !path.as_os_str().is_empty()).map(|path| resolve_path(file, path).into()))
}

/// Resolves `path` relative to the directory of the kubeconfig `file`.
fn resolve_path(file: &Path, path: &Path) -> PathBuf {
    file.parent().map_or_else(|| path.to_owned(), |directory| directory.join(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const FIRST: &str = "apiVersion: v1\nkind: Config\ncurrent-context: prod\nclusters: null\nusers:\n- name: me\n  user:\n    \
        token: secret-1\ncontexts:\n- {name: prod, context: {cluster: one, user: me, namespace: media}}\n\
        - {name: by-file, context: {cluster: one, user: by-file}}\n";
    const SECOND: &str = "current-context: other\nclusters:\n- name: one\n  cluster:\n    server: https://10.0.0.1:6443/\n    \
        certificate-authority: pki/ca.crt\nusers:\n- {name: me, user: {token: other}}\n\
        - {name: by-file, user: {tokenFile: /t, client-certificate-data: QQ==, client-key: k, exec: {command: aws}}}\n\
        - {name: aws, user: {exec: {command: aws}}}\n- {name: none}\n";

    fn read(first: &str) -> Result<Access, String> {
        access(&[("/me/.kube/config".into(), first.into()), ("/etc/k/second".into(), SECOND.into())])
    }

    #[test]
    fn files_are_merged_like_kubectl() {
        let found = read(FIRST).unwrap();
        assert_eq!(
            (found.server.as_str(), found.namespace.as_deref()),
            ("https://10.0.0.1:6443", Some("media"))
        );
        assert_eq!(found.tls.ca, Some(Pem::File("/etc/k/pki/ca.crt".into())));
        assert!(matches!(found.token, Token::Text(token) if token == "secret-1"));
        let found = read(&FIRST.replace("current-context: prod", "current-context: by-file")).unwrap();
        assert!(matches!(found.token, Token::File(path) if path == Path::new("/t")));
        let (certificate, key) = found.tls.identity.unwrap();
        assert_eq!(certificate, Pem::Embedded { file: "/etc/k/second".into(), pem: b"A".to_vec() });
        assert_eq!((key, found.namespace.as_deref()), (Pem::File("/etc/k/k".into()), Some("default")));
    }

    #[test]
    fn unsupported_settings_are_reported_without_secrets() {
        let error_for = |user: &str| match read(&FIRST.replace("user: me,", &format!("user: {user},"))) {
            Ok(Access { token: Token::Unsupported(why), .. }) | Err(why) => why,
            Ok(_) => "it is supported".to_owned(),
        };
        assert!(
            error_for("aws").contains("an exec plugin") && error_for("aws").contains("kubectl create token")
        );
        assert!(
            error_for("nobody").contains("no user \"nobody\"")
                && error_for("none").contains("no user \"none\"")
        );
        for (invalid, expected) in [
            (
                "clusters: [{name: one, cluster: {server: 'https://a', insecure-skip-tls-verify: true}}]",
                "ca-file",
            ),
            ("clusters: [{name: one, cluster: {server: 'https://a', proxy-url: 'http://p'}}]", "proxy-url"),
            ("clusters: [{name: one, cluster: {server: 'http://a'}}]", "https"),
            (
                "clusters: [{name: one, cluster: {server: 'https://a', certificate-authority-data: '*'}}]",
                "base64",
            ),
            ("clusters: {secret-1: secret-1}", "/me/.kube/config is not a valid kubeconfig at line 4"),
        ] {
            let error = read(&FIRST.replace("clusters: null", invalid)).map(|_| ()).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret-1"), "{error}");
        }
        assert!(access(&[("a".into(), Vec::new())]).map(|_| ()).unwrap_err().contains("use-context"));
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text: Vec<u8>, yaml in "([a-z-]{0,9}(: |\n|- )[\\[{&*a]?){0,9}") {
            for text in [&text[..], yaml.as_bytes()] {
                let _ = access(&[("a".into(), text.to_vec())]);
            }
        }
    }
}
