//! The contents of a secret file or worker credential file, which can hold two secrets during a rotation.
//!
//! Each line holds one encoded key, with the current secret first. Values derived from the cluster's first
//! secret, such as the cluster ID, outlive that secret, so a separate *cluster line* keeps the key they need.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use zeroize::Zeroizing;

use super::credential::{Credential, Keys};
use super::secret::{KEY_BYTES, Secret, WorkerCredential, pair, public_key, reset_seed};
use super::text::{self, SecretTextError};

/// The prefix of the line in a secret file that identifies the cluster. This line lets the cluster keep its
/// identity after its first secret is retired.
const CLUSTER_LINE_PREFIX: &str = "phalanx-cluster-";
/// The type tag of a `phalanx-cluster-` line in a secret file. With this tag, the line holds the seed of the
/// control key of the cluster's first secret.
const SEED: u8 = 1;
/// The type tag of the `phalanx-cluster-` line in a worker's credential file. With this tag, the line holds
/// only the control public key of the cluster's first secret.
const PUBLIC: u8 = 2;

/// The secrets of a cluster: the current one and, during a rotation, an older one that is still valid.
///
/// The text form ([`expose`](Self::expose), parsed by [`FromStr`]) has one line per secret. The text of a
/// single [`Secret`] is also valid. Lines that start with `#` are comments.
///
/// ```
/// # use phalanx_transport::{Credential, Secret, Secrets};
/// let first = Secrets::from(Secret::random());
/// let both = first.with_new(Secret::random())?; // Give `both` to all control nodes, then `second`.
/// let second = both.without_older();
/// assert!(Credential::from(&first).is_of_cluster(&Credential::from(&second)));
/// # Ok::<(), phalanx_transport::SecretsError>(())
/// ```
#[derive(Clone)]
pub struct Secrets(Lines<Secret>);

/// The worker credentials derived from [`Secrets`]: the current one and, during a rotation, an older one that
/// is still valid.
#[derive(Clone)]
pub struct WorkerCredentials(Lines<WorkerCredential>);

#[derive(Clone)]
struct Lines<T> {
    current: T,
    older: Option<T>,
    /// The control nodes' key from the cluster's original secret, which preserves the cluster's identity
    /// after that secret is retired. `None` while the original secret is still in `current` or `older`.
    first: Option<FirstKey>,
}

/// The control nodes' key that was derived from the cluster's first secret, kept after that secret is
/// retired. It preserves the cluster's identity but no longer authenticates anything.
#[derive(Clone)]
enum FirstKey {
    Seed(Zeroizing<[u8; KEY_BYTES]>),
    Public([u8; KEY_BYTES]),
}

/// The reason why secrets could not be parsed or rotated. Never contains any of the secret text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretsError {
    /// The text has a single line, which is invalid.
    #[error(transparent)]
    Text(#[from] SecretTextError),
    /// One of several lines is invalid.
    #[error("line {line}: {error}")]
    #[non_exhaustive]
    Line {
        /// The line number, starting at 1.
        line: usize,
        /// The reason why the line is invalid.
        error: SecretTextError,
    },
    /// A line is a duplicate, or there are too many lines of its kind.
    #[error(
        "line {line}: duplicate or extra line; the text may hold the current secret, one older secret \
         and the cluster line"
    )]
    #[non_exhaustive]
    TooMany {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The line that identifies the cluster was taken from a worker's credential file instead of a control
    /// node's secret file.
    #[error("line {line}: this cluster line is for workers; use the one from a control node's secret file")]
    #[non_exhaustive]
    ForWorkers {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The text contains no secret.
    #[error("the text contains no secret")]
    None,
    /// A rotation cannot start because the older secret of the previous one is still valid.
    #[error("an older secret is still valid; retire it before adding a new one")]
    StillChanging,
}

impl FirstKey {
    fn expose(&self) -> String {
        let (kind, key) = match self {
            Self::Seed(seed) => (SEED, &**seed),
            Self::Public(public) => (PUBLIC, public),
        };
        let mut bytes = Zeroizing::new([kind; KEY_BYTES + 1]);
        bytes[1..].copy_from_slice(key);
        text::encode(CLUSTER_LINE_PREFIX, bytes.as_slice())
    }

    fn public(&self) -> [u8; KEY_BYTES] {
        match self {
            Self::Seed(seed) => public_key(&pair(seed)),
            Self::Public(public) => *public,
        }
    }

    fn keys(&self) -> Keys {
        let control = match self {
            Self::Seed(seed) => Some(pair(seed)),
            Self::Public(_) => None,
        };
        let control_public = self.public();
        Keys {
            control,
            worker: None,
            holder: None,
            encryption: None,
            control_reset: None,
            worker_reset: reset_seed(&control_public),
            control_public,
            worker_public: None,
        }
    }
}

impl FromStr for FirstKey {
    type Err = SecretTextError;
    fn from_str(text: &str) -> Result<Self, SecretTextError> {
        let bytes = text::decode::<{ KEY_BYTES + 1 }>(CLUSTER_LINE_PREFIX, text)?;
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        key.copy_from_slice(&bytes[1..]);
        match bytes[0] {
            SEED => Ok(Self::Seed(key)),
            PUBLIC => Ok(Self::Public(*key)),
            // An unknown tag, perhaps from a newer version. A typo would have failed the checksum.
            _ => Err(SecretTextError::Checksum),
        }
    }
}

impl<T: FromStr<Err = SecretTextError>> Lines<T> {
    /// Parses the lines of a secret file, ignoring blank lines, comment lines, surrounding whitespace and
    /// quotes, and a byte order mark.
    fn parse(text: &str, expose: impl Fn(&T) -> String, for_workers: bool) -> Result<Self, SecretsError> {
        let lines: Vec<_> = text::content_lines(text).collect();
        let line_error = |line, error| match lines.len() {
            1 => SecretsError::Text(error),
            _ => SecretsError::Line { line, error },
        };

        let mut secrets = Vec::new();
        let mut first = None;
        for (line, text) in &lines {
            let line = *line;
            let prefix = text.get(..CLUSTER_LINE_PREFIX.len());
            if prefix.is_some_and(|start| start.eq_ignore_ascii_case(CLUSTER_LINE_PREFIX)) {
                let read = text.parse::<FirstKey>().map_err(|error| line_error(line, error))?;
                if matches!(read, FirstKey::Public(_)) && !for_workers {
                    return Err(SecretsError::ForWorkers { line });
                }
                if first.replace(read).is_some() {
                    return Err(SecretsError::TooMany { line });
                }
                continue;
            }

            let secret: T = text.parse().map_err(|error| line_error(line, error))?;
            let is_duplicate = secrets.iter().any(|other| expose(other) == expose(&secret));
            if is_duplicate || secrets.len() == 2 {
                return Err(SecretsError::TooMany { line });
            }
            secrets.push(secret);
        }

        let mut secrets = secrets.into_iter();
        let current = secrets.next().ok_or(SecretsError::None)?;
        Ok(Self { current, older: secrets.next(), first })
    }
}

impl<T> Lines<T> {
    fn expose(&self, expose: impl Fn(&T) -> String) -> String {
        let secrets = [Some(&self.current), self.older.as_ref()].into_iter().flatten().map(expose);
        let lines: Vec<_> = secrets.chain(self.first.as_ref().map(FirstKey::expose)).collect();
        lines.join("\n")
    }

    fn credential<'a>(&'a self) -> Credential
    where
        Credential: From<&'a T>,
    {
        let current = Credential::from(&self.current).keys();
        let older = self.older.as_ref().map(|older| Credential::from(older).keys());
        let oldest = || older.clone().unwrap_or_else(|| current.clone());
        let first = self.first.as_ref().map_or_else(oldest, |first| Arc::new(first.keys()));
        Credential::from_keys(first, [current.clone()].into_iter().chain(older.clone()).collect())
    }
}

impl Secrets {
    /// Returns the text form, with one line per secret. Store it where only the cluster's control nodes can
    /// read it.
    #[must_use]
    pub fn expose(&self) -> String {
        self.0.expose(Secret::expose)
    }

    /// Returns the current secret, with which control nodes sign.
    #[must_use]
    pub fn present(&self) -> &Secret {
        &self.0.current
    }

    /// Returns the older secret if it is still valid.
    #[must_use]
    pub fn older(&self) -> Option<&Secret> {
        self.0.older.as_ref()
    }

    /// Returns a copy in which `secret` is the current secret. The previous one stays valid until
    /// [`without_older`](Self::without_older) is called.
    ///
    /// # Errors
    /// Returns [`SecretsError::StillChanging`] if there already is an older secret.
    pub fn with_new(&self, secret: Secret) -> Result<Self, SecretsError> {
        if self.0.older.is_some() {
            return Err(SecretsError::StillChanging);
        }
        let older = Some(self.0.current.clone());
        let first = self.0.first.clone();
        Ok(Self(Lines { current: secret, older, first }))
    }

    /// Returns a copy without the older secret. The cluster ID is preserved.
    #[must_use]
    pub fn without_older(&self) -> Self {
        let Lines { current, older, first } = self.0.clone();
        let oldest = older.map(|older| FirstKey::Seed(older.control_seed()));
        Self(Lines { current, older: None, first: first.or(oldest) })
    }

    /// Derives the credentials for a worker, which cannot be used to run a control node.
    #[must_use]
    pub fn worker_credentials(&self) -> WorkerCredentials {
        let Lines { current, older, first } = &self.0;
        WorkerCredentials(Lines {
            current: current.worker_credential(),
            older: older.as_ref().map(Secret::worker_credential),
            first: first.as_ref().map(|first| FirstKey::Public(first.public())),
        })
    }
}

impl WorkerCredentials {
    /// Returns the text form, with one line per credential. Store it where only the worker can read it.
    #[must_use]
    pub fn expose(&self) -> String {
        self.0.expose(WorkerCredential::expose)
    }
}

impl FromStr for Secrets {
    type Err = SecretsError;
    fn from_str(text: &str) -> Result<Self, SecretsError> {
        Lines::parse(text, Secret::expose, false).map(Self)
    }
}

impl FromStr for WorkerCredentials {
    type Err = SecretsError;
    fn from_str(text: &str) -> Result<Self, SecretsError> {
        Lines::parse(text, WorkerCredential::expose, true).map(Self)
    }
}

impl From<Secret> for Secrets {
    fn from(current: Secret) -> Self {
        Self(Lines { current, older: None, first: None })
    }
}

impl From<&Secrets> for Credential {
    fn from(secrets: &Secrets) -> Self {
        secrets.0.credential()
    }
}

impl From<Secrets> for Credential {
    fn from(secrets: Secrets) -> Self {
        Self::from(&secrets)
    }
}

impl From<&WorkerCredentials> for Credential {
    fn from(credentials: &WorkerCredentials) -> Self {
        credentials.0.credential()
    }
}

impl From<WorkerCredentials> for Credential {
    fn from(credentials: WorkerCredentials) -> Self {
        Self::from(&credentials)
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(..)")
    }
}

impl fmt::Debug for WorkerCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkerCredentials(..)")
    }
}

#[cfg(test)]
mod tests;
