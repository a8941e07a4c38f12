//! The response with an object's bytes: validators, conditions and ranges, as in RFC 9110.

use std::ops::Range;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use phalanx_data::Reading;
use phalanx_operator::forms::{ApiError, Code};

use crate::response::{STALE, empty, error_with_status};

type Chunks = BoxStream<'static, Result<Bytes, ApiError>>;

/// The response that a request's conditional and range headers call for.
#[derive(Debug, PartialEq, Eq)]
enum Selection {
    Full,
    Partial(Range<u64>),
    Unsatisfiable,
    NotModified,
    PreconditionFailed,
}

pub(super) async fn respond(
    method: &Method,
    request: &HeaderMap,
    reading: Reading,
) -> Result<Response, ApiError> {
    let (length, may_be_stale) = (reading.entry().bytes(), reading.may_be_stale());
    let version = reading.entry().digest().map(|digest| digest.to_string()).unwrap_or_default();
    let read = |range| {
        let chunks = stream::try_unfold(reading.range(range), |mut reading| async move {
            Ok::<_, ApiError>(reading.next().await?.map(|chunk| (chunk, reading)))
        });
        chunks.boxed()
    };
    let mut response = respond_with(method, request, &version, length, read).await?;
    if may_be_stale {
        set(&mut response, STALE, "true");
    }
    Ok(response)
}

/// Responds with `length` bytes, of which `read` streams a range. `version` becomes the `ETag`.
pub(super) async fn respond_with(
    method: &Method,
    request: &HeaderMap,
    version: &str,
    length: u64,
    read: impl FnOnce(Range<u64>) -> Chunks,
) -> Result<Response, ApiError> {
    let etag = format!("\"{version}\"");
    let mut response = match select(method, request, &etag, length) {
        Selection::Full => content(method, read, 0..length).await?,
        Selection::Partial(range) => {
            let mut response = content(method, read, range.clone()).await?;
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            set(
                &mut response,
                header::CONTENT_RANGE,
                &format!("bytes {}-{}/{length}", range.start, range.end - 1),
            );
            response
        }
        Selection::Unsatisfiable => {
            let message = format!("the range lies outside the object, which has {length} bytes");
            let mut response = error_with_status(StatusCode::RANGE_NOT_SATISFIABLE, Code::Usage, &message);
            set(&mut response, header::CONTENT_RANGE, &format!("bytes */{length}"));
            response
        }
        Selection::NotModified => empty(StatusCode::NOT_MODIFIED),
        Selection::PreconditionFailed => error_with_status(
            StatusCode::PRECONDITION_FAILED,
            Code::Failed,
            "the object's ETag does not match If-Match",
        ),
    };
    set(&mut response, header::ETAG, &etag);
    set(&mut response, header::ACCEPT_RANGES, "bytes");
    set(&mut response, header::CACHE_CONTROL, "no-store");
    Ok(response)
}

async fn content(
    method: &Method,
    read: impl FnOnce(Range<u64>) -> Chunks,
    range: Range<u64>,
) -> Result<Response, ApiError> {
    let length = range.end - range.start;
    let mut response = Response::new(Body::empty());
    if method != Method::HEAD {
        // Read the first chunk before responding, so that an immediate failure gets an error status. A later
        // failure closes the connection before `Content-Length` is reached, because the last chunk is sent
        // only after the whole object is verified.
        let mut chunks = read(range).fuse();
        let first = chunks.next().await.transpose()?;
        *response.body_mut() = Body::from_stream(stream::iter(first.map(Ok)).chain(chunks));
    }
    response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    // Browsers must never render uploaded content as a page of this origin.
    set(&mut response, header::CONTENT_TYPE, "application/octet-stream");
    set(&mut response, header::CONTENT_DISPOSITION, "attachment");
    Ok(response)
}

fn set(response: &mut Response, name: HeaderName, value: &str) {
    response.headers_mut().extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
}

fn select(method: &Method, request: &HeaderMap, etag: &str, length: u64) -> Selection {
    let tags = |name| {
        let values = request.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).map(str::trim)
    };
    if request.contains_key(header::IF_MATCH) && !tags(header::IF_MATCH).any(|tag| tag == "*" || tag == etag)
    {
        return Selection::PreconditionFailed;
    }
    if tags(header::IF_NONE_MATCH).any(|tag| tag == "*" || tag.trim_start_matches("W/") == etag) {
        return Selection::NotModified;
    }
    let is_same_version = request.get(header::IF_RANGE).is_none_or(|tag| tag == etag);
    let range = request.get(header::RANGE).filter(|_| is_same_version && method == Method::GET);
    match range.and_then(|range| byte_range(range.to_str().ok()?, length)) {
        Some(range) if range.is_empty() => Selection::Unsatisfiable,
        Some(range) => Selection::Partial(range),
        None => Selection::Full,
    }
}

/// Returns the offsets that a `Range` header selects, or `None` if the header must be ignored because it is
/// malformed or has several ranges.
fn byte_range(header: &str, length: u64) -> Option<Range<u64>> {
    let (first, last) = header.strip_prefix("bytes=")?.trim().split_once('-')?;
    let number = |digits: &str| {
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| digits.parse().unwrap_or(u64::MAX))
    };
    match (first, last) {
        ("", suffix) => Some(length.saturating_sub(number(suffix)?)..length),
        (first, "") => Some(number(first)?..length),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(length))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Selection::{Full, NotModified, Partial, PreconditionFailed, Unsatisfiable};
    use super::*;

    #[test]
    fn conditional_and_range_headers_follow_rfc_9110() {
        let cases: [(&[(&str, &str)], Selection); 17] = [
            (&[], Full),
            (&[("range", "bytes=2-4")], Partial(2..5)),
            (&[("range", "bytes=2-")], Partial(2..10)),
            (&[("range", "bytes=-3")], Partial(7..10)),
            (&[("range", "bytes=-30")], Partial(0..10)),
            (&[("range", "bytes=9-99999999999999999999999")], Partial(9..10)),
            (&[("range", "bytes=10-")], Unsatisfiable),
            (&[("range", "bytes=-0")], Unsatisfiable),
            (&[("range", "bytes=4-2")], Full),
            (&[("range", "bytes=0-1,4-5")], Full),
            (&[("range", "lines=0-1")], Full),
            (&[("range", "bytes=0-0"), ("if-range", "\"a\"")], Partial(0..1)),
            (&[("range", "bytes=0-0"), ("if-range", "\"b\"")], Full),
            (&[("range", "bytes=0-0"), ("if-none-match", "\"b\", W/\"a\"")], NotModified),
            (&[("if-none-match", "\"b\"")], Full),
            (&[("if-match", "W/\"a\"")], PreconditionFailed),
            (&[("if-match", "*")], Full),
        ];
        for (headers, expected) in cases {
            let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
            let request: HeaderMap = headers.iter().map(pair).collect();
            assert_eq!(select(&Method::GET, &request, "\"a\"", 10), expected, "{headers:?}");
        }
    }
}
