//! The exporter's HTTP client. It uses reqwest with ring, like the rest of the workspace, and runs on the
//! caller's runtime.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, fs, io, iter};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use opentelemetry_http::{HttpClient, HttpError, Request, Response};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message;
use reqwest::Url;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::variables::{Variables, pairs};

/// The maximum size of a collector's response, which only reports how many spans were rejected and why.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The maximum length of a collector's message in the log.
const MESSAGE_CHARS_MAX: usize = 500;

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
    /// The client certificate or its private key cannot be used.
    #[error("cannot load the client certificate or key from {path}: {reason}")]
    #[non_exhaustive]
    Identity {
        /// The path of the file.
        path: String,
        /// The reason why the file cannot be used.
        reason: String,
    },
    /// reqwest rejected the client's settings.
    #[error("cannot create the HTTP client: {0}")]
    Http(#[from] reqwest::Error),
    /// rustls rejected the TLS protocol versions, or a client key that does not match its certificate.
    #[error("cannot configure TLS: {0}")]
    Tls(#[from] rustls::Error),
}

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The details of a response that the OTLP exporter discards.
#[derive(Debug, Default)]
pub(super) struct Reply {
    /// The number of spans that the collector rejected although it accepted the request.
    pub(super) rejected: usize,
    /// The cause of a failure or of a rejection. Empty if there is none.
    pub(super) message: String,
}

/// The reply to the latest request. Only one export runs at a time.
#[derive(Debug, Clone, Default)]
pub(super) struct LastReply(Arc<Mutex<Reply>>);

impl LastReply {
    pub(super) fn replace(&self, reply: Reply) -> Reply {
        std::mem::replace(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), reply)
    }
}

/// The `google.rpc.Status` message in the body of an error response.
#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
}

impl Reply {
    fn new(result: &Result<Response<Bytes>, HttpError>) -> Self {
        let (rejected, message) = match result {
            Ok(response) if response.status().is_success() && is_html(response) => {
                (usize::MAX, "the response is a web page: check that the URL is an OTLP endpoint".to_owned())
            }
            Ok(response) if response.status().is_success() => {
                let decoded = ExportTraceServiceResponse::decode(response.body().clone()).unwrap_or_default();
                let partial = decoded.partial_success.unwrap_or_default();
                (partial.rejected_spans.try_into().unwrap_or_default(), partial.error_message)
            }
            Ok(response) => {
                // A proxy in front of the collector responds with text.
                let text = |_| String::from_utf8_lossy(response.body()).into_owned();
                let body = Status::decode(response.body().clone()).map_or_else(text, |status| status.message);
                (0, format!("HTTP {}: {body}", response.status()))
            }
            Err(error) => {
                let causes = iter::successors(Some(&**error as &dyn Error), |&error| error.source());
                (0, causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
            }
        };
        Self { rejected, message: message.chars().take(MESSAGE_CHARS_MAX).collect() }
    }
}

fn is_html(response: &Response<Bytes>) -> bool {
    response.headers().get(CONTENT_TYPE).is_some_and(|media| media.as_bytes().starts_with(b"text/html"))
}

pub(super) struct Client {
    http: reqwest::Client,
    /// The URL of every request. Any user and password in it are sent as basic authentication.
    url: Url,
    last_reply: LastReply,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}

impl Client {
    pub(super) fn new(
        url: Url,
        variables: &Variables,
        deadline: Option<Duration>,
        last_reply: LastReply,
    ) -> Result<Self, ClientError> {
        let (mut roots, mut client_identity) = (RootCertStore::empty(), None);
        if url.scheme() == "https" {
            client_identity = identity(variables)?;
            let named = variables.exporter("CERTIFICATE").map(PathBuf::from);
            let system_bundle = || SYSTEM_CERTIFICATES.iter().map(PathBuf::from).find(|path| path.exists());
            if let Some(path) = named.or_else(system_bundle) {
                roots = certificates(&path)?;
            }
        }
        let tls = ClientConfig::builder_with_provider(Arc::new(phalanx_base::crypto::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let mut tls = match client_identity {
            Some((chain, key)) => tls.with_client_auth_cert(chain, key)?,
            None => tls.with_no_client_auth(),
        };
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let mut http = reqwest::Client::builder()
            .use_preconfigured_tls(tls)
            .default_headers(headers(variables))
            .redirect(Policy::none())
            .http1_only()
            .user_agent(concat!("phalanx/", env!("CARGO_PKG_VERSION")));
        if let Some(deadline) = deadline {
            http = http.timeout(deadline);
        }
        Ok(Self { http: http.build()?, url, last_reply })
    }

    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (parts, body) = request.into_parts();
        let request = self.http.post(self.url.clone()).headers(parts.headers).body(body);
        let mut incoming = request.send().await.map_err(reqwest::Error::without_url)?;
        let mut body = BytesMut::new();
        while let Some(chunk) = incoming.chunk().await.map_err(reqwest::Error::without_url)? {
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

/// Parses the configured headers: comma-separated `name=value` pairs. Invalid pairs are skipped, as other
/// exporters do.
fn headers(variables: &Variables) -> HeaderMap {
    let header = |(name, value): (&str, Vec<u8>)| {
        Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(&value).ok()?))
    };
    let headers: Vec<_> =
        pairs(variables.exporter("HEADERS").unwrap_or_default()).map(|pair| pair.and_then(header)).collect();
    if headers.contains(&None) {
        // The entry may be a secret.
        tracing::warn!("an entry of OTEL_EXPORTER_OTLP_HEADERS is ignored: write each header as name=value");
    }
    headers.into_iter().flatten().collect()
}

/// Loads the certificate chain and private key with which the exporter authenticates, if they are configured.
fn identity(variables: &Variables) -> Result<Option<Identity>, ClientError> {
    let [chain, key] = ["CLIENT_CERTIFICATE", "CLIENT_KEY"].map(|name| variables.exporter(name));
    let fail = |path: &str, reason: String| ClientError::Identity { path: path.to_owned(), reason };
    let (chain, key) = match (chain, key) {
        (None, None) => return Ok(None),
        (Some(chain), Some(key)) => (chain, key),
        (Some(path), None) | (None, Some(path)) => {
            let reason = "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY";
            return Err(fail(path, reason.to_owned()));
        }
    };
    let certificates =
        CertificateDer::pem_slice_iter(&read_pem(chain).map_err(|e| fail(chain, e.to_string()))?)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| fail(chain, error.to_string()))?;
    if certificates.is_empty() {
        return Err(fail(chain, "the file contains no PEM certificate".to_owned()));
    }
    let pem = read_pem(key).map_err(|error| fail(key, error.to_string()))?;
    let private_key = PrivateKeyDer::from_pem_slice(&pem)
        .map_err(|_| fail(key, "the file contains no unencrypted PEM private key".to_owned()))?;
    Ok(Some((certificates, private_key)))
}

/// Reads a PEM file, without its byte order mark.
fn read_pem(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path).map(|pem| pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem).to_vec())
}

fn certificates(path: &PathBuf) -> Result<RootCertStore, ClientError> {
    let fail = |reason: String| ClientError::Certificates { path: path.display().to_string(), words: reason };
    let pem = read_pem(path).map_err(|error| fail(error.to_string()))?;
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
        let result = self.send(request).await;
        self.last_reply.replace(Reply::new(&result));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_as_other_exporters_read_them() {
        let given = "authorization=Basic%20YTpi, x-tenant = a%2Cb%zz ,nothing,a b=c";
        let headers = headers(&Variables::new([("OTEL_EXPORTER_OTLP_HEADERS".to_owned(), given.to_owned())]));
        let values: Vec<_> =
            headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        assert_eq!(values, [("authorization", "Basic YTpi"), ("x-tenant", "a,b%zz")]);
    }

    #[test]
    fn error_responses_keep_their_message() {
        let status = Status { message: "unknown tenant".to_owned() }.encode_to_vec();
        for body in [Bytes::from(status), Bytes::from("unknown tenant")] {
            let response = Response::builder().status(403).body(body).unwrap();
            assert_eq!(Reply::new(&Ok(response)).message, "HTTP 403 Forbidden: unknown tenant");
        }
    }

    #[test]
    fn web_page_counts_as_a_rejection() {
        let page = Response::builder().header(CONTENT_TYPE, "text/html; charset=utf-8").body(Bytes::new());
        assert!(Reply::new(&Ok(page.unwrap())).rejected > 0);
    }

    #[tokio::test]
    async fn network_errors_keep_their_cause() {
        let (url, last) = (format!("http://127.0.0.1:{}", test_kit::free_port()), LastReply::default());
        let client = Client::new(url.parse().unwrap(), &Variables::new([]), None, last.clone()).unwrap();
        client.send_bytes(Request::post(url).body(Bytes::new()).unwrap()).await.unwrap_err();
        let message = last.replace(Reply::default()).message;
        assert!(message.contains("refused"), "{message}");
    }

    #[test]
    fn client_certificate_needs_its_key() {
        let variables = Variables::new([("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE".into(), "c.pem".into())]);
        let error = identity(&variables).unwrap_err().to_string();
        assert!(error.contains("OTEL_EXPORTER_OTLP_CLIENT_KEY"), "{error}");
    }
}
