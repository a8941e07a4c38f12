//! Self-signed certificates for the TLS baselines. The server passes its certificate to the client, which
//! trusts no other.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::Failure;

/// The name in the certificate.
pub(super) const SERVER_NAME: &str = "localhost";

/// A PEM-encoded certificate and private key.
pub(super) struct Identity {
    pub(super) certificate: String,
    pub(super) key: String,
}

impl Identity {
    /// Generates a new key and a self-signed certificate.
    pub(super) fn new() -> Result<Self, Failure> {
        let generated = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
        Ok(Self { certificate: generated.cert.pem(), key: generated.signing_key.serialize_pem() })
    }

    /// Returns the line that a server prints when it is ready: its address and its hex-encoded certificate.
    pub(super) fn greeting(&self, address: SocketAddr) -> String {
        let digits: String = self.certificate.bytes().map(|byte| format!("{byte:02x}")).collect();
        format!("{address} {digits}")
    }

    /// Returns a TLS 1.3 server configuration for this identity.
    pub(super) fn server(&self) -> Result<ServerConfig, Failure> {
        let certificate = CertificateDer::from_pem_slice(self.certificate.as_bytes())?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())?;
        Ok(ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)?)
    }
}

/// Parses a server's greeting into its address and PEM certificate.
pub(super) fn parse_greeting(greeting: &str) -> Result<(SocketAddr, String), Failure> {
    let (address, digits) = greeting.split_once(' ').ok_or("the server's greeting has no certificate")?;
    let bytes: Result<Vec<u8>, _> = (0..digits.len() / 2)
        .map(|at| u8::from_str_radix(digits.get(2 * at..2 * at + 2).unwrap_or_default(), 16))
        .collect();
    Ok((address.parse()?, String::from_utf8(bytes?)?))
}

/// Returns a TLS 1.3 client configuration that trusts only `certificate`.
pub(super) fn client(certificate: &str) -> Result<ClientConfig, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificate.as_bytes())?)?;
    Ok(ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// Returns the crypto provider that Phalanx uses, so that the cipher suites and their order are the same.
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(phalanx_base::crypto::provider())
}
