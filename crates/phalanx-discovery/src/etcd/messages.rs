//! Parses the JSON responses of etcd's gateway, which encodes 64-bit numbers as strings and bytes as base64,
//! and omits empty and zero fields.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The result of an etcd range request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Entries {
    /// The etcd revision at which the range was read.
    pub(super) revision: i64,
    /// The keys in the range, each with its value.
    pub(super) pairs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether the range has more keys than the request's limit.
    pub(super) more: bool,
}

/// An etcd lease, as returned by a grant or a renewal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) id: i64,
    /// The lease's TTL in seconds, or zero if the lease does not exist.
    pub(super) ttl_s: u64,
}

/// One message in an etcd watch stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WatchLine {
    /// A key in the range changed at this revision.
    Changed(i64),
    /// The watch is alive but has no change to report.
    Quiet,
    /// The watch ended for the given reason.
    Ended(String),
}

#[derive(Deserialize)]
struct Header {
    #[serde(default)]
    revision: String,
}

#[derive(Deserialize)]
struct RangeResponse {
    header: Header,
    #[serde(default)]
    kvs: Vec<KeyValue>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct KeyValue {
    key: String,
    #[serde(default)]
    value: String,
}

#[derive(Deserialize)]
struct LeaseResponse {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "TTL", default)]
    ttl: String,
}

#[derive(Deserialize)]
struct Streamed<T> {
    result: Option<T>,
    #[serde(default)]
    error: Value,
}

#[derive(Deserialize)]
struct WatchResponse {
    header: Option<Header>,
    #[serde(default)]
    canceled: bool,
    #[serde(default)]
    cancel_reason: String,
    #[serde(default)]
    events: Vec<serde::de::IgnoredAny>,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: String,
}

/// Encodes bytes as base64, which etcd's gateway expects.
pub(super) fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Parses the response to a range request.
pub(super) fn entries(json: &[u8]) -> Result<Entries, String> {
    let response: RangeResponse = parse(json)?;
    let revision = number(&response.header.revision)?;
    let bytes = |text: &str| STANDARD.decode(text).map_err(|error| error.to_string());
    let pairs = response.kvs.iter().map(|pair| Ok((bytes(&pair.key)?, bytes(&pair.value)?)));
    Ok(Entries { revision, pairs: pairs.collect::<Result<_, String>>()?, more: response.more })
}

/// Parses the response to a lease grant.
pub(super) fn granted(json: &[u8]) -> Result<Lease, String> {
    lease(&parse(json)?)
}

/// Parses the response to a lease renewal, which is one message of a stream.
pub(super) fn renewed(json: &[u8]) -> Result<Lease, String> {
    match parse::<Streamed<LeaseResponse>>(json)? {
        Streamed { result: Some(response), .. } => lease(&response),
        Streamed { error, .. } => Err(error_text(&error)),
    }
}

/// Parses one line of a watch stream.
pub(super) fn watch_line(json: &[u8]) -> Result<WatchLine, String> {
    Ok(match parse::<Streamed<WatchResponse>>(json)? {
        Streamed { result: Some(response), .. } if response.canceled => {
            WatchLine::Ended(without_code(&response.cancel_reason).to_owned())
        }
        Streamed { result: Some(response), .. } if response.events.is_empty() => WatchLine::Quiet,
        Streamed { result: Some(WatchResponse { header, .. }), .. } => {
            // Treat a change without a revision as newer than anything known.
            WatchLine::Changed(header.map_or(Ok(i64::MAX), |header| number(&header.revision))?)
        }
        Streamed { error, .. } => WatchLine::Ended(error_text(&error)),
    })
}

/// Extracts the auth token from an authentication response.
pub(super) fn token(json: &[u8]) -> Result<String, String> {
    parse(json).map(|TokenResponse { token }| token)
}

/// Extracts the message from an error response in any of etcd's formats. The message is empty if the body has
/// none, or if the body is an HTML page from some other server. The returned flag is `true` if the message
/// came from etcd's JSON gateway.
pub(super) fn parse_error(body: &[u8]) -> (String, bool) {
    if let Ok(json) = parse::<Value>(body) {
        let message = error_text(&json);
        let is_from_gateway = !message.is_empty();
        return (message, is_from_gateway);
    }
    let text = std::str::from_utf8(body).unwrap_or_default().trim();
    (if text.starts_with('<') { String::new() } else { text.to_owned() }, false)
}

/// Returns the message of a JSON error, which is a string or an object that contains one. The field's name
/// and depth vary between etcd versions.
fn error_text(json: &Value) -> String {
    match json {
        Value::String(text) => without_code(text).to_owned(),
        Value::Object(fields) => ["message", "error", "http_status"]
            .iter()
            .filter_map(|name| fields.get(*name))
            .map(error_text)
            .find(|message| !message.is_empty())
            .unwrap_or_default(),
        _ => String::new(),
    }
}

/// Strips gRPC's `rpc error: code = … desc = ` prefix, which does not help the user.
fn without_code(text: &str) -> &str {
    let rest = text.strip_prefix("rpc error: code = ").and_then(|rest| rest.split_once(" desc = "));
    rest.map_or(text, |(_, message)| message)
}

fn lease(response: &LeaseResponse) -> Result<Lease, String> {
    Ok(Lease { id: number(&response.id)?, ttl_s: u64::try_from(number(&response.ttl)?).unwrap_or(0) })
}

/// Parses a 64-bit number that is encoded as a string. An empty string is zero.
fn number(text: &str) -> Result<i64, String> {
    if text.is_empty() { Ok(0) } else { text.parse().map_err(|_| format!("{text:?} is not a number")) }
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    serde_json::from_slice(json).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn responses_are_parsed() {
        let json = br#"{"header":{"revision":"5"},"kvs":[{"key":"L2E=","value":"Yg=="},{"key":"L2M="}],"count":"2"}"#;
        let pairs = vec![(b"/a".to_vec(), b"b".to_vec()), (b"/c".to_vec(), vec![])];
        assert_eq!(entries(json), Ok(Entries { revision: 5, pairs, more: false }));
        assert_eq!(entries(br#"{"header":{}}"#), Ok(Entries::default()));
        assert!(entries(br#"{"header":{},"kvs":[{"key":"!"}]}"#).is_err());
        assert_eq!(granted(br#"{"header":{},"ID":"7","TTL":"15"}"#), Ok(Lease { id: 7, ttl_s: 15 }));
        assert_eq!(renewed(br#"{"result":{"ID":"7"}}"#), Ok(Lease { id: 7, ttl_s: 0 }));
        assert_eq!(renewed(br#"{"error":{"message":"no leader"}}"#), Err("no leader".to_owned()));
        assert_eq!(watch_line(br#"{"result":{"header":{},"created":true}}"#), Ok(WatchLine::Quiet));
        let changed = br#"{"result":{"header":{"revision":"8"},"events":[{"type":"DELETE","kv":{}}]}}"#;
        assert_eq!(watch_line(changed), Ok(WatchLine::Changed(8)));
        let unnumbered = br#"{"result":{"events":[{}]}}"#;
        assert_eq!(watch_line(unnumbered), Ok(WatchLine::Changed(i64::MAX)));
        let compacted = br#"{"result":{"canceled":true,"compact_revision":"9","cancel_reason":"old"}}"#;
        assert_eq!(watch_line(compacted), Ok(WatchLine::Ended("old".to_owned())));
        assert_eq!(watch_line(b"{}"), Ok(WatchLine::Ended(String::new())));
    }

    #[test]
    fn error_messages_are_extracted_from_every_format() {
        let nested =
            r#"{"error":{"grpc_code":16,"http_code":401,"message":"a b","http_status":"Unauthorized"}}"#;
        for (body, message, is_from_gateway) in [
            (r#"{"error":"a b","code":3}"#, "a b", true),
            (r#"{"error":"a","message":"a b"}"#, "a b", true),
            (nested, "a b", true),
            (r#"{"error":{"http_status":"a b"},"message":""}"#, "a b", true),
            (r#"{"message":"rpc error: code = InvalidArgument desc = a b"}"#, "a b", true),
            (r#""a b""#, "a b", true),
            ("a b\n", "a b", false),
            ("<html>a b</html>", "", false),
            ("{}", "", false),
            ("", "", false),
        ] {
            assert_eq!(parse_error(body.as_bytes()), (message.to_owned(), is_from_gateway), "{body}");
        }
        assert_eq!(watch_line(nested.as_bytes()), Ok(WatchLine::Ended("a b".to_owned())));
        assert_eq!(watch_line(br#"{"error":"a b"}"#), Ok(WatchLine::Ended("a b".to_owned())));
        assert_eq!(renewed(nested.as_bytes()), Err("a b".to_owned()));
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(bytes: Vec<u8>, text in "[\\[\\]{}:,\"a-zA-Z0-9=]{0,60}") {
            for json in [bytes.as_slice(), text.as_bytes()] {
                let _ = (entries(json), granted(json), renewed(json), watch_line(json), token(json), parse_error(json));
            }
        }
    }
}
