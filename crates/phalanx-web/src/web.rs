//! The builder for the HTTP API and the dashboard, which an application mounts or serves.

use std::sync::Arc;

use axum::Router;
use axum::http::request::Parts;
use futures_util::future::BoxFuture;
use phalanx::WebOrigin;
use phalanx_operator::forms::ApiError;
use phalanx_operator::{Client, Door, Operated, Visitor};

use crate::auth::Authenticator;
use crate::budget::Budgets;
use crate::connector::Connector;
use crate::origin::AllowedOrigins;
use crate::record::Recorder;
use crate::routes;
use crate::samples::Samples;
use crate::server::HttpServer;
use crate::shared::Shared;
use crate::tokens::Tokens;

/// The HTTP API and dashboard of a cluster.
#[must_use = "does nothing until its router is served"]
pub struct Web {
    connector: Connector,
    authenticator: Arc<Authenticator>,
    certificates: Option<phalanx::Certificates>,
    origins: Vec<WebOrigin>,
}

phalanx_base::opaque_debug!(Web);

impl Web {
    /// Creates the API for a node that runs in this process.
    ///
    /// By default, it admits holders of a token from `phalanx token create`. Use [`access`](Self::access) to
    /// authenticate users differently. A worker cannot verify tokens, so by default it admits no one.
    pub fn new(node: impl Into<Door>) -> Self {
        let listener = node.into();
        let certificates = match listener.node() {
            Operated::Control(control) => Some(control.certificates()),
            Operated::Worker { .. } => None,
        };
        let tokens = certificates.clone().map(Tokens::new);
        let authenticator = Arc::new(move |head: &Parts| tokens.as_ref()?.authenticate(head));
        Self { connector: Connector::InProcess(listener), authenticator, certificates, origins: Vec::new() }
    }

    /// Creates the API for a node in another process. `connect` opens a connection to it as the user who runs
    /// this process.
    #[doc(hidden)]
    pub fn through(
        connect: impl Fn() -> BoxFuture<'static, Result<Client, ApiError>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            connector: Connector::Remote(Arc::new(connect), Arc::default()),
            authenticator: Arc::new(|_: &Parts| None),
            certificates: None,
            origins: Vec::new(),
        }
    }

    /// Replaces the authentication. `authenticator` receives the head of each request, and returns the user
    /// with their permissions, or `None` to reject the request. It is called again every five seconds while a
    /// stream is open.
    pub fn access(
        mut self,
        authenticator: impl Fn(&Parts) -> Option<Visitor> + Send + Sync + 'static,
    ) -> Self {
        self.authenticator = Arc::new(authenticator);
        self.certificates = None;
        self
    }

    /// Allows cross-origin requests from these origins, and accepts their host names in the `Host` header.
    pub fn origins(mut self, origins: impl IntoIterator<Item = WebOrigin>) -> Self {
        self.origins = origins.into_iter().collect();
        self
    }

    /// Returns the router, with the dashboard at `/` and the API under `/v1`. All URLs in both are relative,
    /// so the router can be nested. Its charts have samples only for the time in which a dashboard was open.
    pub fn router(self) -> Router {
        routes::router(self.shared())
    }

    /// Serves the [`router`](Self::router) until the future is dropped. Meanwhile it samples the cluster's metrics
    /// every ten seconds, so that the charts have a history when they are first viewed.
    pub async fn serve(self, server: HttpServer) {
        let shared = self.shared();
        let sampling = shared.samples.follow(&shared.connector);
        futures_util::future::join(server.serve(routes::router(shared.clone())), sampling).await;
    }

    /// Like [`router`](Self::router), but also returns a [`Recorder`] that shares its state.
    #[doc(hidden)]
    pub fn recorded(self) -> (Router, Recorder) {
        let shared = self.shared();
        (routes::router(shared.clone()), Recorder::new(shared))
    }

    fn shared(self) -> Arc<Shared> {
        let Self { connector, authenticator, certificates, origins } = self;
        let counts = match &connector {
            Connector::InProcess(door) => door.operator_counts(),
            Connector::Remote(..) => Arc::default(),
        };
        let budgets = Budgets::new(&counts, certificates.clone());

        Arc::new(Shared {
            connector,
            authenticator,
            certificates,
            origins: AllowedOrigins::new(origins),
            samples: Samples::default(),
            budgets,
        })
    }
}
