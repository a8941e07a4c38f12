//! The router, which passes every API request through the origin check, authentication and size limits to its
//! handler.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use axum::routing::{any, get};
use bytes::Bytes;
use phalanx_operator::forms::{Code, Trouble};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use crate::auth::AuthSession;
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::{empty, error_response, error_with_status, json_response};
use crate::route::Route;
use crate::shared::Shared;
use crate::upload::Upload;
use crate::{api, assets};

/// The timeout for reading a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The total memory for request bodies in flight, in MiB. Even read-only users can send bodies.
pub(crate) const BODIES_MIB_MAX: usize = 256;

/// The response headers that cross-origin pages may read.
const EXPOSED: HeaderValue =
    HeaderValue::from_static("link, total-count, etag, accept-ranges, content-range, phalanx-stale");

/// Returns all routes of the API.
pub(crate) fn all() -> impl Iterator<Item = &'static Route> {
    api::ROUTES.iter().flat_map(|subject| subject.iter())
}

pub(crate) fn router(shared: Arc<Shared>) -> Router {
    Router::new()
        .route("/v1/{*path}", any(handle))
        .route("/", get(assets::serve))
        .route("/{*path}", get(assets::serve))
        .with_state(shared)
}

/// Handles an API request: checks its host and origin, dispatches it, and adds the CORS headers.
async fn handle(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let origin = match shared.origins.check(request.headers()) {
        Ok(origin) => origin,
        Err(error) => return error_with_status(StatusCode::FORBIDDEN, Code::Denied, error.message()),
    };
    let mut response = match (request.method(), &origin) {
        (&Method::OPTIONS, Some(_)) => preflight_response(),
        _ => dispatch(shared, request).await,
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("origin"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
    }
    response
}

/// Returns the response to a CORS preflight request.
fn preflight_response() -> Response {
    let mut response = empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, DELETE"));
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("authorization, content-type, range, if-range, if-match, if-none-match"),
    );
    response
}

async fn dispatch(shared: Arc<Shared>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let Some(session) = AuthSession::authenticate(&shared.authenticator, &parts) else {
        let message = "a valid token is required: send `Authorization: Bearer TOKEN`; get a token from `phalanx \
             ui` or `phalanx token create`";
        let mut response = error_with_status(StatusCode::UNAUTHORIZED, Code::Denied, message);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        return response;
    };
    let path = parts.uri.path().trim_start_matches("/v1/");
    if path == "openapi.json" {
        return json_response(&api::openapi());
    }
    let same_path: Vec<&Route> = all().filter(|route| route.path == path).collect();
    if same_path.is_empty() {
        let message = format!("no route v1/{path}: see v1/openapi.json for all routes");
        return error_with_status(StatusCode::NOT_FOUND, Code::NotFound, &message);
    }
    let Some(route) = same_path.into_iter().find(|route| route.accepts(parts.method.as_str())) else {
        let message = format!("v1/{path} does not support {}: see v1/openapi.json", parts.method);
        return error_with_status(StatusCode::METHOD_NOT_ALLOWED, Code::Usage, &message);
    };
    let query = parts.uri.query().unwrap_or_default().to_owned();
    match run(shared, route, &query, session, Request::from_parts(parts, body)).await {
        Ok(response) => response,
        Err(error) => error_response(&error),
    }
}

/// Reserves memory for a request body of up to `bytes_max` bytes. Fails if too little is left.
fn reserve_memory(shared: &Shared, bytes_max: usize) -> Result<Option<SemaphorePermit<'_>>, Trouble> {
    let mebibytes = u32::try_from(bytes_max.div_ceil(1 << 20)).unwrap_or(u32::MAX);
    if mebibytes == 0 {
        return Ok(None);
    }
    let full = "too many request bodies are in flight: retry in a moment";
    shared.bodies.try_acquire_many(mebibytes).map(Some).map_err(|_| Trouble::new(Code::Unreachable, full))
}

/// Calls a read-only route directly, without an HTTP request.
pub(crate) async fn call_read_only(
    shared: Arc<Shared>,
    path: &str,
    query: &str,
    session: AuthSession,
) -> Result<Response, Trouble> {
    let route = all().find(|route| route.path == path && !route.is_change());
    let route = route.ok_or_else(|| Trouble::new(Code::NotFound, format!("no route v1/{path}")))?;
    run(shared, route, query, session, Request::new(Body::empty())).await
}

async fn run(
    shared: Arc<Shared>,
    route: &Route,
    query: &str,
    session: AuthSession,
    request: Request,
) -> Result<Response, Trouble> {
    let query = Query::new(query);
    let known: Vec<&str> = route.parameters.iter().map(|parameter| parameter.name).collect();
    if let Some(unknown) = query.unknown(&known) {
        let message = match known.is_empty() {
            true => format!("unknown parameter {unknown}: v1/{} takes no parameters", route.path),
            false => format!("unknown parameter {unknown}: v1/{} takes {}", route.path, known.join(", ")),
        };
        return Err(Trouble::usage(message));
    }
    let (parts, body) = request.into_parts();
    let (memory_bytes, upload, body) = match route.is_transfer && route.is_change() {
        true => (Upload::memory_bytes(&body, route.body_max), Upload::new(body), Body::empty()),
        false => (route.body_max, Upload::default(), body),
    };
    // Hold the reservation until the handler returns, because the body lives that long.
    let _reservation = reserve_memory(&shared, memory_bytes)?;
    let body = match route.body_max {
        0 => Bytes::new(),
        // The declared length already exceeds the limit.
        bytes_max if body.size_hint().lower() > bytes_max as u64 => {
            return Err(Trouble::usage(format!("the request body is larger than {bytes_max} bytes")));
        }
        bytes_max => {
            let read = timeout(BODY_TIMEOUT, to_bytes(body, bytes_max)).await;
            let read = read.map_err(|_| Trouble::usage("timed out reading the request body"))?;
            read.map_err(|_| {
                Trouble::usage(format!("the request body is larger than {bytes_max} bytes, or was cut off"))
            })?
        }
    };
    let api_request = ApiRequest {
        shared: shared.clone(),
        query,
        session,
        method: parts.method,
        headers: parts.headers,
        body,
        upload,
    };
    let result = (route.handler)(api_request).await;
    if route.is_change() {
        shared.node_cache.invalidate();
    }
    result
}
