//! The credentials and permissions of operators and workers.
//!
//! A [`Certificate`] binds a key to the name of an operator or a worker. [`Control::certificates`] returns
//! [`Certificates`], which issues and revokes certificates and reports the [`CertificateStatus`] of each name.
//!
//! - Credentials: a [`Login`] holds a [`SignedCertificate`] and its private [`CertificateKey`]. [`CertificateKind`]
//!   distinguishes an invitation from a certificate. HTTP clients use a token instead, which [`OperatorToken`]
//!   describes. [`CredentialStatus`] is the record of a token or an invitation, with its [`CredentialState`].
//! - Permissions: [`Permissions`] holds a role ([`OperatorRole`]) and the job classes to which it applies.
//! - Workers: an [invited](crate::Worker::invited) worker obtains a certificate for its own key. [`kept_login`] loads that
//!   certificate from the worker's store.
//! - Serving operators, as `phalanx-operator` does: [`Control::operators`] returns an [`OperatorListener`], which
//!   accepts each [`OperatorStream`] that an [`Operator`] opens. An [`OperatorQuestion`] is a request that another
//!   control node forwards. [`OperatorCounts`] counts connections and changes.
//! - Errors: [`CertificateChangeError`], [`CertificateError`], [`LoginError`], [`PermissionsError`], [`UnknownRole`],
//!   [`OperatorError`].
//!
//! [`Control::certificates`]: crate::Control::certificates
//! [`Control::operators`]: crate::Control::operators

#[cfg(feature = "control")]
#[doc(inline)]
pub use phalanx_node_core::{
    CertificateChangeError, CertificateStatus, Certificates, CredentialState, CredentialStatus, Operator,
    OperatorError, OperatorListener, OperatorQuestion, OperatorStream, OperatorToken,
};
#[doc(inline)]
pub use phalanx_node_core::{OperatorCounts, kept_login};
#[doc(inline)]
pub use phalanx_transport::{
    Certificate, CertificateError, CertificateKey, CertificateKind, Login, LoginError, OperatorRole,
    Permissions, PermissionsError, SignedCertificate, UnknownRole,
};
