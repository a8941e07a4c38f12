//! The secrets, certificates and permissions with which peers authenticate.

pub use crate::trust::{
    CLUSTER_NAME_BYTES_MAX, Certificate, CertificateError, CertificateKey, CertificateKind, ClusterId,
    ClusterNameError, CredentialChanges, Login, LoginError, OperatorRole, PASSPORT_BYTES_MAX,
    PASSWORD_BYTES_MAX, PASSWORD_CHARACTERS_MIN, PasswordError, Permissions, PermissionsError,
    SecretTextError, Secrets, SecretsError, SignedCertificate, UnknownRole, WorkerCredential,
    WorkerCredentials,
};
