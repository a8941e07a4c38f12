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
    certified.map(Arc::new).map_err(|error| {
        invalid(KEY)(match error {
            rustls::Error::InconsistentKeys(_) => {
                "it does not belong to the certificate; replace the certificate and the key together"
                    .to_owned()
            }
            other => other.to_string(),
        })
    })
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

/// The names in a client's certificate.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// The DNS names, including wildcard names.
    pub(super) dns: Vec<String>,
    /// The common name of the subject, if it has exactly one.
    pub(super) common: Option<String>,
}

impl Names {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Self {
        let Ok(parsed) = webpki::EndEntityCert::try_from(certificate) else { return Self::default() };
        let dns = parsed.valid_dns_names().map(str::to_owned).collect();
        Self { dns, common: common_name(parsed.subject()) }
    }

    /// Returns whether the certificate authenticates this client ID. As with a server's certificate, the
    /// common name counts only if there is no DNS name.
    pub(super) fn has_client(&self, id: &str) -> bool {
        match self.dns[..] {
            [] => self.common.as_deref() == Some(id),
            _ => !id.contains('*') && self.dns.iter().any(|name| name == id),
        }
    }
}

/// Returns the only common name in a DER subject, which is a list of sets of pairs of a type and a value.
fn common_name(subject: &[u8]) -> Option<String> {
    const COMMON_NAME: (u8, &[u8]) = (0x06, &[0x55, 0x04, 0x03]);
    let pairs = der_items(subject).flat_map(|(_, set)| der_items(set)).map(|(_, pair)| der_items(pair));
    let mut names = pairs.filter_map(|mut pair| (pair.next()? == COMMON_NAME).then(|| pair.next())?);
    // The tags of UTF8String, PrintableString, TeletexString and IA5String.
    let (Some((0x0C | 0x13 | 0x14 | 0x16, name)), None) = (names.next(), names.next()) else { return None };
    let name = str::from_utf8(name).ok()?;
    (!name.is_empty() && !name.contains(char::is_control)).then(|| name.to_owned())
}

/// Iterates over the tags and contents of consecutive DER items.
fn der_items(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, length, rest) = match bytes {
            [tag, length @ 0..=0x7F, rest @ ..] | [tag, 0x81, length, rest @ ..] => {
                (*tag, u16::from(*length), rest)
            }
            [tag, 0x82, high, low, rest @ ..] => (*tag, u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(length.into())?;
        bytes = rest;
        Some((tag, contents))
    })
}
