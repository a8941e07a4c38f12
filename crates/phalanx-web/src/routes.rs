//! The router, which passes every API request through the origin check, authentication, authorization and
//! size limits to its handler.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use axum::routing::{any, get};
use bytes::Bytes;
use phalanx_operator::api::Input;
use phalanx_operator::forms::{ApiError, Code};
use serde_json::Value;

use crate::auth::{AuthSession, bearer};
use crate::connector::Connector;
use crate::query::Query;
use crate::request::{ApiRequest, with_notices};
use crate::response::{
    STALE, empty, error_response, error_with_status, json_response, page_response, too_many_requests,
};
use crate::route::{Handler, Media, ROUTES, Route, read_route};
use crate::server::Peer;
use crate::shared::Shared;
use crate::upload::{BodyError, Upload};
use crate::{assets, json, openapi};

/// The maximum age of the cached node list, unless a route allows more.
const CACHE_AGE: Duration = Duration::from_secs(1);

/// The response headers that cross-origin pages may read.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "link, total-count, etag, accept-ranges, content-range, phalanx-stale, retry-after",
);

pub(crate) fn router(shared: Arc<Shared>) -> Router {
    Router::new()
        .route("/v1/{*path}", any(handle))
        .route("/", get(assets::serve))
        .route("/{*path}", get(assets::serve))
        .with_state(shared)
}

/// Handles an API request: checks its host and origin, dispatches it, and adds the CORS headers.
async fn handle(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let origin = match shared.origins.check(&request) {
        Ok(origin) => origin,
        Err(error) => return error_with_status(StatusCode::FORBIDDEN, Code::Denied, error.message()),
    };
    let has_body = !request.body().is_end_stream();
    let mut response = match (request.method(), &origin) {
        (&Method::OPTIONS, Some(_)) => preflight_response(),
        _ => dispatch(shared, request).await,
    };
    // A body that was refused may be unread, and the connection then cannot carry another request.
    if has_body && !response.status().is_success() {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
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
    if let Some(certificates) = shared.certificates.as_ref().filter(|_| bearer(&parts).is_some())
        && let Err(error) = certificates.wait_ready().await
    {
        return error_response(&ApiError::new(Code::Unreachable, error));
    }
    let Some(session) = AuthSession::authenticate(&shared.authenticator, &parts) else {
        let problem = match crate::auth::bearer(&parts) {
            Some(_) => "the token is invalid, expired or revoked",
            None => "a valid token is required: send `Authorization: Bearer TOKEN`",
        };
        let message = &format!("{problem}; get a token from `phalanx ui` or `phalanx token create`");
        let mut response = error_with_status(StatusCode::UNAUTHORIZED, Code::Denied, message);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        return response;
    };
    if !admit_connection(&shared, &parts, &session) {
        let mut response = too_many_requests("too many connections to this server: close some of yours");
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }

    let path = parts.uri.path().trim_start_matches("/v1/");
    if path == "openapi.json" {
        return match parts.method {
            Method::GET | Method::HEAD => json_response(&openapi::document()),
            _ => method_not_allowed(path, &parts.method, &["GET", "HEAD"]),
        };
    }
    let same_path: Vec<_> = ROUTES.iter().filter(|(route, _)| route.spec.path == path).collect();
    if same_path.is_empty() {
        let message = format!("no route v1/{path}: see v1/openapi.json for all routes");
        return error_with_status(StatusCode::NOT_FOUND, Code::NotFound, &message);
    }
    let Some(route) = same_path.iter().find(|(route, _)| route.methods().any(|own| parts.method == own))
    else {
        let allowed: Vec<_> = same_path.iter().flat_map(|(route, _)| route.methods()).collect();
        return method_not_allowed(path, &parts.method, &allowed);
    };
    let query = parts.uri.query().unwrap_or_default().to_owned();
    match run(shared, route, &query, session, Request::from_parts(parts, body)).await {
        Ok(response) => response,
        Err(error) => error_response(&error),
    }
}

/// Counts a connection for the first user who authenticates on it. Returns false if that user has too many.
fn admit_connection(shared: &Shared, parts: &Parts, session: &AuthSession) -> bool {
    // An application that mounts the router limits its connections itself.
    let Some(Peer { share, .. }) = parts.extensions.get() else { return true };

    let take = || shared.budgets.take(&shared.budgets.connections, &session.user, 1);
    share.get().is_some() || take().is_some_and(|taken| share.set(taken).is_ok())
}

fn method_not_allowed(path: &str, method: &Method, allowed: &[&str]) -> Response {
    let allowed = allowed.join(", ");
    let message = format!("v1/{path} does not support {method}: use one of {allowed}");
    let mut response = error_with_status(StatusCode::METHOD_NOT_ALLOWED, Code::Usage, &message);
    response
        .headers_mut()
        .extend(HeaderValue::try_from(allowed).ok().map(|allowed| (header::ALLOW, allowed)));
    response
}

/// Calls a read-only route directly, without an HTTP request.
pub(crate) async fn call_read_only(
    shared: Arc<Shared>,
    path: &str,
    query: &str,
    session: AuthSession,
) -> Result<Response, ApiError> {
    let route =
        read_route(path).ok_or_else(|| ApiError::new(Code::NotFound, format!("no route v1/{path}")))?;
    run(shared, route, query, session, Request::new(Body::empty())).await
}

async fn run(
    shared: Arc<Shared>,
    (route, schema): &(Route, Value),
    query: &str,
    session: AuthSession,
    request: Request,
) -> Result<Response, ApiError> {
    if route.spec.issues_credential && matches!(shared.connector, Connector::Remote(..)) {
        let message = "`phalanx ui` issues no credentials, which would outlive it: use the CLI, or the API of a \
                       control node";
        return Err(ApiError::new(Code::Denied, message));
    }
    let query = Query::new(query)?;
    let cx = shared.connector.context(&session.user).await?.with_cache_age(CACHE_AGE);
    cx.authorize(&route.spec, &query.subject())?;
    let in_query = if route.spec.input == Input::Json { &Value::Null } else { schema };
    let mut parameters = query.to_json(&route.spec, in_query)?;
    let (parts, body) = request.into_parts();
    // `upload` holds the body's memory reservation until the handler returns.
    let (upload, body) = match receive(&shared, route, &session, body).await {
        Ok(received) => received,
        Err(error) => return Ok(error.response()),
    };
    if route.spec.input == Input::Json {
        parameters = json::parse(&body)?;
    }
    let cx = cx.with_body(body);
    match route.handler {
        Handler::Operation(entry) => {
            let (result, notices) = with_notices(cx, |cx| entry.invoke(cx, parameters)).await;
            let mut response = match result {
                Ok(body) => page_response(&query, &body, notices.page),
                // That something does not exist can be stale too.
                Err(error) if notices.is_stale => error_response(&error),
                Err(error) => return Err(error),
            };
            response
                .headers_mut()
                .extend(notices.is_stale.then(|| (STALE, HeaderValue::from_static("true"))));
            Ok(response)
        }
        Handler::Endpoint(respond) => {
            let (method, headers) = (parts.method, parts.headers);
            let request = ApiRequest { shared, cx, query, session, method, headers, upload: upload.clone() };
            let response = respond(request, parameters).await;
            upload.error().map_or(response, |error| Ok(error.response()))
        }
    }
}

/// Reserves memory for a request's body, and reads it unless the route streams it or takes none.
async fn receive(
    shared: &Shared,
    route: &Route,
    session: &AuthSession,
    body: Body,
) -> Result<(Upload, Bytes), BodyError> {
    let body = if route.spec.input == Input::Query { Body::empty() } else { body };
    let memory = shared.budgets.take(&shared.budgets.bodies, &session.user, 0).ok_or(BodyError::Busy)?;
    let upload = Upload::new(body, route.body_limit(), memory)?;
    let bytes = if route.media == Media::Upload { Bytes::new() } else { upload.collect().await? };
    Ok((upload, bytes))
}
