//! The certificate of an HTTPS server.

use std::sync::{Arc, PoisonError, RwLock};
use std::{fmt, io};

use phalanx::TlsProvider;
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use tokio_rustls::TlsAcceptor;

/// The certificate chain and private key of an [`HttpServer`](crate::HttpServer). Clones share them, so a
/// clone can renew the certificate of a running server.
#[derive(Clone)]
pub struct HttpCertificate(Arc<RwLock<Arc<Identity>>>);

/// The certificate with which one connection was accepted.
pub(crate) struct Identity {
    pub(crate) acceptor: TlsAcceptor,
    leaf: CertificateDer<'static>,
}

impl HttpCertificate {
    /// Parses a certificate chain and its private key, both in PEM.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidData`] if either is invalid, or if they do not match.
    pub fn new(chain: &[u8], key: &[u8]) -> io::Result<Self> {
        Ok(Self(Arc::new(RwLock::new(Identity::parse(chain, key)?))))
    }

    /// Replaces the chain and the key for new connections. Open connections are not affected.
    ///
    /// # Errors
    /// Fails like [`new`](Self::new). The previous certificate then stays in use.
    pub fn renew(&self, chain: &[u8], key: &[u8]) -> io::Result<()> {
        let identity = Identity::parse(chain, key)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = identity;
        Ok(())
    }

    pub(crate) fn current(&self) -> Arc<Identity> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for HttpCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HttpCertificate")
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

impl Identity {
    fn parse(chain: &[u8], key: &[u8]) -> io::Result<Arc<Self>> {
        let bad_chain = |error| invalid(format!("the certificate file has no valid certificate: {error}"));
        let leaf = CertificateDer::from_pem_slice(chain).map_err(bad_chain)?;
        let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<_, _>>().map_err(bad_chain)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| {
            invalid("the key file has no private key that is valid and unencrypted".to_owned())
        })?;
        let config = ServerConfig::builder_with_provider(TlsProvider::ring().provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
        let mut config = config.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => invalid(
                "the private key does not belong to the certificate, which must come first in its file"
                    .to_owned(),
            ),
            error => invalid(format!("the certificate or its private key cannot be used: {error}")),
        })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Ok(Arc::new(Self { acceptor: Arc::new(config).into(), leaf }))
    }

    /// Returns whether the certificate is valid for this host name.
    pub(crate) fn covers(&self, name: &str) -> bool {
        let (leaf, name) = (ParsedCertificate::try_from(&self.leaf), ServerName::try_from(name));
        leaf.is_ok_and(|leaf| name.is_ok_and(|name| verify_server_name(&leaf, &name).is_ok()))
    }
}
