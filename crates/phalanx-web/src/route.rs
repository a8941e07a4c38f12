//! The route table: one route for each operation, and the endpoints that only HTTP has.

use std::sync::LazyLock;

use axum::response::Response;
use futures_util::future::BoxFuture;
use phalanx_operator::api::{Entry, Input, Schemas, Spec, operations, parse};
use phalanx_operator::forms::ApiError;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::ENDPOINTS;
use crate::request::ApiRequest;
use crate::upload::Limit;

/// The maximum size of a body that holds a request's parameters.
const JSON_BYTES_MAX: usize = 1 << 20;

/// A route that is no operation, because it streams or uses the state of the web server. It is declared like
/// an operation, and the node authorizes each request that it makes.
pub(crate) trait Endpoint: DeserializeOwned + JsonSchema + Send + 'static {
    const SPEC: Spec;
    const MEDIA: Media;
    /// The JSON response, or the data of one server-sent event.
    type Response: JsonSchema;

    fn respond(self, request: ApiRequest) -> impl Future<Output = Result<Response, ApiError>> + Send;
}

/// The form of a route's bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Media {
    Json,
    /// The response is a stream of server-sent events.
    Events,
    /// The response is an object's bytes.
    Download,
    /// The request body is an unlimited stream. The size in the route's [`Spec`] is what may be buffered.
    Upload,
}

#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Operation(&'static Entry),
    Endpoint(fn(ApiRequest, Value) -> BoxFuture<'static, Result<Response, ApiError>>),
}

#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) spec: Spec,
    pub(crate) media: Media,
    pub(crate) schemas: Schemas,
    pub(crate) handler: Handler,
}

impl Route {
    pub(crate) const fn of<E: Endpoint>() -> Self {
        Self {
            spec: E::SPEC,
            media: E::MEDIA,
            schemas: Schemas::of::<E, E::Response>(),
            handler: Handler::Endpoint(|request, parameters| {
                Box::pin(async move { parse::<E>(parameters)?.respond(request).await })
            }),
        }
    }

    /// Returns the methods that the route accepts.
    pub(crate) fn methods(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.spec.method.as_str()).chain((!self.spec.is_change()).then_some("HEAD"))
    }

    /// Returns the limit on the request's body.
    pub(crate) fn body_limit(&self) -> Limit {
        let bytes_max = match self.spec.input {
            Input::Query => 0,
            Input::Json => JSON_BYTES_MAX,
            Input::Bytes(bytes_max) => bytes_max,
        };
        Limit { bytes_max, is_streamed: self.media == Media::Upload }
    }
}

/// All routes, each with the self-contained schema of its request.
pub(crate) static ROUTES: LazyLock<Vec<(Route, Value)>> = LazyLock::new(|| {
    let route = |entry: &'static Entry| Route {
        spec: entry.spec,
        media: Media::Json,
        schemas: entry.schemas,
        handler: Handler::Operation(entry),
    };
    let mut generator = SchemaSettings::default().with(|it| it.inline_subschemas = true).into_generator();
    let all = operations().map(route).chain(ENDPOINTS.iter().copied());
    all.map(|route| (route, (route.schemas.request)(&mut generator).to_value())).collect()
});

/// Returns the read-only route at `path`, and the schema of its request.
pub(crate) fn read_route(path: &str) -> Option<&'static (Route, Value)> {
    ROUTES.iter().find(|(route, _)| route.spec.path == path && !route.spec.is_change())
}
