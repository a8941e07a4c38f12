//! The agent's HTTP API and dashboard.

use std::io;
use std::path::PathBuf;

use phalanx_operator::Door;
use phalanx_web::{HttpCertificate, HttpServer, Web};

use super::pem;
use crate::config::HttpSettings;
use crate::exit::Failure;

/// An HTTP API listener that is bound but not serving yet.
pub(super) struct Http {
    server: HttpServer,
    settings: HttpSettings,
    certificate: Option<HttpCertificate>,
}

impl Http {
    /// Binds the configured HTTP address. Returns `None` if the API is not configured.
    pub(super) async fn bind_at(settings: Option<HttpSettings>) -> Result<Option<Self>, Failure> {
        let Some(settings) = settings else { return Ok(None) };
        let certificate = certificate(Some(&settings))?;
        let server = HttpServer::bind(settings.listen).await;
        let server = server.map_err(|error| {
            Failure::failed(format!("http: cannot listen on {}: {error}", settings.listen))
        })?;
        let server = certificate.iter().cloned().fold(server, HttpServer::tls);
        Ok(Some(Self { server, settings, certificate }))
    }

    /// Returns a handle to the listener's certificate, if it uses TLS.
    pub(super) fn certificate(&self) -> Option<HttpCertificate> {
        self.certificate.clone()
    }

    /// Serves the HTTP API until the future is dropped.
    pub(super) async fn serve(self, admission: Door) {
        if let Ok(address) = self.server.local_addr() {
            tracing::info!(%address, tls = self.certificate.is_some(), "serving the HTTP API");
        }
        Web::new(admission).origins(self.settings.origins).serve(self.server).await;
    }
}

/// Reads the configured certificate, if there is one.
pub(super) fn certificate(settings: Option<&HttpSettings>) -> Result<Option<HttpCertificate>, Failure> {
    let files = settings.and_then(|settings| settings.tls.as_ref());
    files.map(|files| load(files, HttpCertificate::new)).transpose()
}

/// Reloads a listener's certificate from its files. Returns `false` if the listener does not use TLS.
pub(super) fn renew(
    current: Option<&HttpCertificate>,
    settings: Option<&HttpSettings>,
) -> Result<bool, Failure> {
    match (current, settings.and_then(|settings| settings.tls.as_ref())) {
        (Some(current), Some(files)) => load(files, |chain, key| current.renew(chain, key)).map(|()| true),
        (None, None) => Ok(false),
        _ => Err(Failure::usage("http-certificate: restart the agent to turn TLS on or off")),
    }
}

fn load<T>(
    (chain, key): &(PathBuf, PathBuf),
    parse: impl FnOnce(&[u8], &[u8]) -> io::Result<T>,
) -> Result<T, Failure> {
    parse(&pem::read("http-certificate", chain)?, &pem::read_key("http-key", key)?).map_err(|error| {
        Failure::usage(format!(
            "http-certificate {} with http-key {}: {error}",
            chain.display(),
            key.display()
        ))
    })
}
