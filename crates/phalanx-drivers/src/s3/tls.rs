//! The HTTP client that all buckets share, and the certificates that it trusts.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use reqwest::redirect::Policy;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the client. It does not follow redirects, because one could lead to an endpoint that is not allowed.
pub(super) fn connection_pool() -> Result<reqwest::Client, String> {
    let failed = |error: &dyn Display| format!("the worker cannot create an HTTP client: {error}");
    let provider = Arc::new(phalanx_base::crypto::provider());

    let trusted = trusted_certificates()?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());

    let builder = ClientConfig::builder_with_provider(provider.clone());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| failed(&error))?;
    let builder = if roots.is_empty() {
        // Endpoints without TLS still work.
        builder.with_root_certificates(roots)
    } else {
        let standard = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let verifier = Verifier { standard: standard.map_err(|error| failed(&error))?, trusted };
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
    };
    let tls = builder.with_no_client_auth();

    // Never decompress an object that has a `Content-Encoding`, even if another crate enables those features of reqwest.
    let builder = reqwest::Client::builder().no_gzip().no_brotli().no_zstd().no_deflate();
    let builder =
        builder.use_preconfigured_tls(tls).redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT);
    builder.build().map_err(|error| failed(&error))
}

/// Returns the system's certificates, and those in the file that `AWS_CA_BUNDLE` names.
fn trusted_certificates() -> Result<Vec<CertificateDer<'static>>, String> {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    let Some(path) = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) else {
        return Ok(trusted);
    };

    let problem = match CertificateDer::pem_file_iter(&path).and_then(Iterator::collect::<Result<Vec<_>, _>>)
    {
        Ok(bundle) if bundle.is_empty() => "it has no certificate in the PEM format".to_owned(),
        Ok(bundle) => {
            trusted.extend(bundle);
            return Ok(trusted);
        }
        Err(error) => error.to_string(),
    };
    Err(format!("the worker cannot use the file {path:?} in its AWS_CA_BUNDLE: {problem}"))
}

/// Also accepts a trusted certificate as a server's own, although it is marked as a CA. `openssl req -x509` creates those.
#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

/// Returns whether a certificate was refused for being a CA. Its dates are checked before that.
fn is_authority(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.standard.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            Err(error) if is_authority(&error) && self.trusted.contains(certificate) => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            Err(error) if is_authority(&error) => Err(CertificateError::UnknownIssuer.into()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
