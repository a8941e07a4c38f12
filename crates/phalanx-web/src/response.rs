//! Builders for HTTP responses: JSON, list pages and errors.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use phalanx_operator::forms::{ApiError, Code};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use crate::query::Query;

/// The response header with the number of rows that match a list's filter.
const TOTAL_COUNT: &str = "total-count";

/// The response header that is set when too few replicas responded to rule out a newer write.
pub(crate) const STALE: HeaderName = HeaderName::from_static("phalanx-stale");

/// The position of a response in a longer list.
#[derive(Debug, Clone, Default)]
pub(crate) struct Page {
    /// The number of rows that match the filter across all pages, if known.
    pub(crate) total: Option<usize>,
    /// The `after` parameter for the next page, if there is one.
    pub(crate) next: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorBody {
    /// A message for people.
    pub(crate) error: String,
    /// The exit code of the equivalent CLI command.
    pub(crate) code: u8,
    /// The category of the error, such as denied, no-quorum or unknown-outcome. Later versions may add others.
    #[schemars(with = "String")]
    pub(crate) kind: Code,
}

pub(crate) fn json_response(value: &impl Serialize) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (headers, json!(value).to_string()).into_response()
}

/// Returns the response for a page of a list, with the total count and a `Link` header for the next page.
pub(crate) fn page_response(query: &Query, body: &impl Serialize, page: Page) -> Response {
    let mut response = json_response(body);
    let headers = response.headers_mut();
    if let Some(total) = page.total {
        headers.insert(TOTAL_COUNT, total.into());
    }
    if let Some(after) = page.next {
        let next = format!("<?{}>; rel=\"next\"", query.with("after", &after));
        // The URL is percent-encoded, so it is always a valid header value.
        headers.extend(HeaderValue::try_from(next).ok().map(|next| (header::LINK, next)));
    }
    response
}

pub(crate) fn error_response(error: &ApiError) -> Response {
    let status = StatusCode::from_u16(error.code.http_status()).unwrap_or(StatusCode::CONFLICT);
    error_with_status(status, error.code, &error.message)
}

pub(crate) fn error_with_status(status: StatusCode, code: Code, message: &str) -> Response {
    let mut response =
        json_response(&ErrorBody { error: message.to_owned(), code: code.number(), kind: code });
    *response.status_mut() = status;
    response
}

/// Returns the response to a request that was not attempted because the server is at one of its limits.
pub(crate) fn too_many_requests(message: &str) -> Response {
    let mut response = error_with_status(StatusCode::TOO_MANY_REQUESTS, Code::Unreachable, message);
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

/// Returns a response with this status and no body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
