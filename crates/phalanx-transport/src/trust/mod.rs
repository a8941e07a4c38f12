//! Cluster membership and trust: the secret, the credentials derived from it, and a node's identity.

mod cluster;
mod credential;
mod login;
mod passport;
mod password;
mod rights;
mod seal;
mod secret;
mod secrets;
mod several;
mod text;

pub(crate) use cluster::check_name;
pub use cluster::{CLUSTER_NAME_BYTES_MAX, ClusterId, ClusterNameError, LocalNode};
pub use credential::Credential;
pub(crate) use credential::SIGNATURE_BYTES;
pub use login::{Login, LoginError};
pub use passport::{PASSPORT_BYTES_MAX, Passport, PassportError, PassportKey, PassportKind, SignedPassport};
pub use password::{PASSWORD_BYTES_MAX, PASSWORD_CHARACTERS_MIN, PasswordError};
pub use rights::{Right, Rights, RightsError, UnknownRight};
pub use secret::{Secret, WorkerCredential};
pub use secrets::{Secrets, SecretsError, WorkerCredentials};
pub use several::CredentialChanges;
pub(crate) use several::ProvedBy;
pub use text::SecretTextError;
