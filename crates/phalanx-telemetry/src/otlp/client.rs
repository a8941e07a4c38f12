//! The exporter's HTTP client. It uses reqwest with ring, like the rest of the workspace, and runs on the
//! caller's runtime.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use opentelemetry_http::{HttpClient, HttpError, Request, Response};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use super::Variables;

/// The maximum size of a collector's response, which only reports how many spans were rejected and why.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The environment variables that name the CA certificates for verifying the collector.
const CERTIFICATES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE"];

/// The environment variables that hold headers for each request, such as an authorization token.
const HEADERS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];

/// The usual paths of the system's CA certificate bundle.
const SYSTEM_CERTIFICATES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// An error from creating the exporter's HTTP client.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The CA certificates for verifying the collector cannot be read.
    #[error("cannot load CA certificates from {path}: {words}")]
    #[non_exhaustive]
    Certificates {
        /// The path of the certificate file.
        path: String,
        /// The reason why the file cannot be used.
        words: String,
    },
    /// reqwest rejected the client's settings.
    #[error("cannot create the HTTP client: {0}")]
    Http(#[from] reqwest::Error),
    /// rustls rejected the TLS protocol versions.
    #[error("cannot configure TLS: {0}")]
    Tls(#[from] rustls::Error),
}

#[derive(Debug)]
pub(super) struct Client(reqwest::Client);

impl Client {
    pub(super) fn new(
        endpoint: &str,
        variables: &Variables,
        deadline: Duration,
    ) -> Result<Self, ClientError> {
        let mut roots = RootCertStore::empty();
        if endpoint.starts_with("https:") {
            let named = CERTIFICATES.iter().find_map(|name| variables.get(*name)).map(PathBuf::from);
            let system_bundle = || SYSTEM_CERTIFICATES.iter().map(PathBuf::from).find(|path| path.exists());
            if let Some(path) = named.or_else(system_bundle) {
                roots = certificates(&path)?;
            }
        }
        let mut tls = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let client = reqwest::Client::builder()
            .use_preconfigured_tls(tls)
            .default_headers(headers(variables))
            .redirect(Policy::none())
            .http1_only()
            .timeout(deadline)
            .user_agent(concat!("phalanx/", env!("CARGO_PKG_VERSION")))
            .build()?;
        Ok(Self(client))
    }
}

/// Parses the configured headers: comma-separated `name=value` pairs. Invalid pairs are skipped, as other
/// exporters do.
fn headers(variables: &Variables) -> HeaderMap {
    let given = HEADERS.iter().find_map(|name| variables.get(*name)).map_or("", String::as_str);
    let header = |entry: &str| {
        let (name, value) = entry.split_once('=')?;
        Some((
            name.trim().parse::<HeaderName>().ok()?,
            HeaderValue::from_bytes(&percent_decode(value.trim())).ok()?,
        ))
    };
    given.split(',').filter_map(header).collect()
}

/// Decodes percent-escapes such as `%20`.
fn percent_decode(text: &str) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let Some((first, others)) = rest.split_first() {
        let digits = others.first_chunk::<2>().filter(|_| *first == b'%');
        let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        rest = if byte.is_some() { &others[2..] } else { others };
        bytes.push(byte.unwrap_or(*first));
    }
    bytes
}

fn certificates(path: &PathBuf) -> Result<RootCertStore, ClientError> {
    let fail = |reason: String| ClientError::Certificates { path: path.display().to_string(), words: reason };
    let pem = fs::read(path).map_err(|error| fail(error.to_string()))?;
    let mut roots = RootCertStore::empty();
    // A system bundle may contain certificates that rustls cannot parse.
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok));
    if roots.is_empty() {
        Err(fail("the file contains no usable PEM certificate".to_owned()))
    } else {
        Ok(roots)
    }
}

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let mut incoming = self.0.execute(request.try_into()?).await?;
        let mut body = BytesMut::new();
        while let Some(chunk) = incoming.chunk().await? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err("the collector's response is too large".into());
            }
            body.extend_from_slice(&chunk);
        }
        let mut response = Response::new(body.freeze());
        *response.status_mut() = incoming.status();
        *response.headers_mut() = incoming.headers().clone();
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_as_other_exporters_read_them() {
        let given = "authorization=Basic%20YTpi, x-tenant = a%2Cb%zz ,nothing,a b=c";
        let headers = headers(&[("OTEL_EXPORTER_OTLP_HEADERS".to_owned(), given.to_owned())].into());
        let values: Vec<_> =
            headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        assert_eq!(values, [("authorization", "Basic YTpi"), ("x-tenant", "a,b%zz")]);
    }
}
