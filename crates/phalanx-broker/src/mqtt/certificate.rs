//! TLS for MQTT: the server's certificate, and the names in client certificates.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use phalanx_transport::TlsProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};

use super::MqttError;

const CERTIFICATE: &str = "the MQTT server certificate is invalid";
const KEY: &str = "the MQTT server's private key is invalid";
const AUTHORITIES: &str = "the CA certificates for MQTT clients are invalid";

fn invalid(what: &'static str) -> impl Fn(String) -> MqttError {
    move |error| MqttError::Certificate { what, error }
}

/// A handle for renewing the certificate of a running MQTT listener. Get it from
/// [`Mqtt::certificate`](super::Mqtt::certificate).
#[derive(Clone, Default)]
pub struct MqttCertificate(Arc<CertResolver>);

/// The certificate presented to clients. It is `None` until a listener starts or it is renewed.
#[derive(Default)]
struct CertResolver(RwLock<Option<Arc<CertifiedKey>>>);

impl MqttCertificate {
    /// Replaces the certificate chain and private key, both in PEM, for new connections. Existing connections
    /// are not affected.
    ///
    /// # Errors
    /// Returns [`MqttError::Certificate`] if the chain or key is invalid. The previous certificate stays in
    /// use.
    pub fn renew(&self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<(), MqttError> {
        let certified = certified(&TlsProvider::ring(), certificate.as_ref(), key.as_ref())?;
        *self.0.0.write().unwrap_or_else(PoisonError::into_inner) = Some(certified);
        Ok(())
    }

    /// Sets the initial certificate. Does nothing if a renewed certificate has already been set.
    fn init(&self, certified: Arc<CertifiedKey>) {
        self.0.0.write().unwrap_or_else(PoisonError::into_inner).get_or_insert(certified);
    }
}

impl fmt::Debug for MqttCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MqttCertificate")
    }
}

impl fmt::Debug for CertResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertResolver")
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Parses a certificate chain and private key, and checks that they match.
fn certified(provider: &TlsProvider, certificate: &[u8], key: &[u8]) -> Result<Arc<CertifiedKey>, MqttError> {
    let chain = certificates(certificate).map_err(invalid(CERTIFICATE))?;
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| invalid(KEY)(error.to_string()))?;
    let certified = CertifiedKey::from_der(chain, key, &provider.provider());
    certified.map(Arc::new).map_err(|error| invalid(KEY)(error.to_string()))
}

/// Builds the TLS server configuration.
pub(super) fn server(
    provider: &TlsProvider,
    certificate: &[u8],
    key: &[u8],
    clients: Option<&[u8]>,
    handle: &MqttCertificate,
) -> Result<Arc<ServerConfig>, MqttError> {
    handle.init(certified(provider, certificate, key)?);
    let provider = provider.provider();
    let builder = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| invalid(CERTIFICATE)(error.to_string()))?;
    let builder = match clients {
        None => builder.with_no_client_auth(),
        Some(authorities) => {
            let roots = trusted(authorities).map_err(invalid(AUTHORITIES))?;
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            builder
                .with_client_cert_verifier(verifier.map_err(|error| invalid(AUTHORITIES)(error.to_string()))?)
        }
    };
    Ok(Arc::new(builder.with_cert_resolver(handle.0.clone())))
}

/// Parses the client CA certificates. Invalid ones are skipped with a warning, so only the clients that they
/// signed are rejected.
fn trusted(pem: &[u8]) -> Result<RootCertStore, String> {
    let (mut roots, mut first) = (RootCertStore::empty(), None);
    for (number, read) in (1..).zip(CertificateDer::pem_slice_iter(pem)) {
        let added = read.map_err(|error| error.to_string());
        let added = added.and_then(|authority| roots.add(authority).map_err(|error| error.to_string()));
        if let Err(reason) = added {
            tracing::warn!(number, %reason, "ignoring an invalid CA certificate for MQTT clients; fix or remove it");
            first.get_or_insert(reason);
        }
    }
    let none = || first.unwrap_or_else(|| "no PEM certificate found".to_owned());
    if roots.is_empty() { Err(none()) } else { Ok(roots) }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err("no PEM certificate found".to_owned()),
        Ok(found) => Ok(found),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the DNS names in a client's certificate, excluding wildcard names.
pub(super) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(parsed) = webpki::EndEntityCert::try_from(certificate) else { return Vec::new() };
    parsed.valid_dns_names().filter(|name| !name.contains('*')).map(str::to_owned).collect()
}
