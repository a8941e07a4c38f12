//! Builders for HTTP responses: JSON, list pages and errors.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use phalanx_operator::forms::{Code, Trouble};
use serde_json::{Value, json};

use crate::query::Query;

/// The default number of rows in a page. A query may ask for up to `ROWS_MAX`.
pub(crate) const ROWS_DEFAULT: usize = 100;
pub(crate) const ROWS_MAX: usize = 1_000;

/// The response header with the number of rows that match a list's filter.
const TOTAL_COUNT: &str = "total-count";

/// A page of a list.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rows {
    /// The rows with their pagination keys, sorted by key.
    pub(crate) rows: Vec<(String, Value)>,
    /// The number of rows that match the filter across all pages, if known.
    pub(crate) total: Option<usize>,
    /// Whether another page follows.
    pub(crate) more: bool,
    /// The nodes that did not respond, so that their rows are absent.
    pub(crate) unreachable: Vec<String>,
}

pub(crate) fn json_response(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")], value.to_string())
        .into_response()
}

/// Returns the response for a page of a list, with the total count and a `Link` header for the next page.
pub(crate) fn page(query: &Query, body: &Value, rows: &Rows) -> Response {
    let mut response = json_response(body);
    let headers = response.headers_mut();
    if let Some(total) = rows.total {
        headers.insert(TOTAL_COUNT, total.into());
    }
    if let Some((last, _)) = rows.rows.last().filter(|_| rows.more) {
        let next = format!("<?{}>; rel=\"next\"", query.with("after", last));
        // The URL is percent-encoded, so it is always a valid header value.
        headers.extend(HeaderValue::try_from(next).ok().map(|next| (header::LINK, next)));
    }
    response
}

pub(crate) fn error_response(error: &Trouble) -> Response {
    let status = match error.code {
        Code::Usage => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Denied => StatusCode::FORBIDDEN,
        Code::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Failed => StatusCode::CONFLICT,
    };
    error_with_status(status, error.code, &error.message)
}

pub(crate) fn error_with_status(status: StatusCode, code: Code, message: &str) -> Response {
    let mut response = json_response(&json!({"error": message, "code": code.number()}));
    *response.status_mut() = status;
    response
}

/// Returns a response with this status and no body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
