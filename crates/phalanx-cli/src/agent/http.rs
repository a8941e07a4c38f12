//! The agent's HTTP API and dashboard.

use phalanx_operator::Door;
use phalanx_web::{HttpServer, Web};

use crate::config::HttpSettings;
use crate::exit::Failure;

/// An HTTP API listener that is bound but not serving yet.
pub(super) struct Http {
    server: HttpServer,
    settings: HttpSettings,
}

impl Http {
    /// Binds the configured HTTP address. Returns `None` if the API is not configured.
    pub(super) async fn bind_at(settings: Option<HttpSettings>) -> Result<Option<Self>, Failure> {
        let Some(settings) = settings else { return Ok(None) };
        let server = HttpServer::bind(settings.listen).await;
        let server = server.map_err(|error| {
            Failure::failed(format!("http: cannot listen on {}: {error}", settings.listen))
        })?;
        Ok(Some(Self { server, settings }))
    }

    /// Serves the HTTP API until the future is dropped.
    pub(super) async fn serve(self, admission: Door) {
        if let Ok(address) = self.server.local_addr() {
            tracing::info!(%address, "serving the HTTP API");
        }
        self.server.serve(Web::new(admission).origins(self.settings.origins).router()).await;
    }
}
