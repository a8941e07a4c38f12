//! The encoding of requests about batches, and the negotiation of their added fields.
//!
//! Version 0.1.13 refuses a message with a trailer, but ignores the parameters and the output of the operation that
//! opens the connection. Later versions send a [`GREETING`] in both.

use bytes::Bytes;
use phalanx::{BatchError, BatchErrorKind};
use phalanx_base::fields;
use phalanx_base::release::Release;
use phalanx_batch::internal::{Request, Response};
use serde::{Deserialize, Deserializer, Serialize};

use crate::limits::REPLY_BYTES_MAX;
use crate::wire::{self, WireError};

/// The version byte of the requests and their responses.
pub(crate) const VERSION: u8 = 3;

/// This version as a [`Peer`].
pub(crate) const GREETING: &str =
    concat!(r#"{"reads_fields":true,"has_pipe":true,"version":""#, env!("CARGO_PKG_VERSION"), r#""}"#);

type Outcome = Result<Response, BatchError>;

/// The abilities of the other end of a connection.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Peer {
    reads_fields: bool,
    /// Whether the connection continues as a [`Pipe`](phalanx_batch::internal::Pipe).
    pub(crate) has_pipe: bool,
    /// A greeting has the release since 0.1.16. A client reads that of an earlier node from its status.
    #[serde(rename = "version", deserialize_with = "parse_release")]
    pub(crate) release: Option<Release>,
}

fn parse_release<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Release>, D::Error> {
    String::deserialize(deserializer).map(|version| Release::parse(&version))
}

impl Peer {
    pub(crate) fn from_greeting(greeting: &[u8]) -> Self {
        serde_json::from_slice(greeting).unwrap_or_default()
    }

    pub(crate) fn encode_request(self, mut request: Request) -> Result<Bytes, BatchError> {
        if !self.reads_fields && matches!(request, Request::SharesFiles) {
            return Err(too_old("control node"));
        }

        if let Request::Check(spec) | Request::Create { spec, .. } = &mut request
            && let Some(release) = self.release
        {
            spec.adapt_to(release)?;
        }
        self.encode(&request).map_err(|error| match error {
            WireError::Malformed => too_old("control node"),
            error => BatchError::new(BatchErrorKind::Invalid, error),
        })
    }

    pub(crate) fn encode_response(self, outcome: &Outcome) -> Result<Bytes, WireError> {
        if let (false, Ok(Response::Results { results, .. })) = (self.reads_fields, outcome)
            && let Some(result) = results.iter().find(|result| result.end.tree().is_some())
        {
            let message = format!("item {} has too many files for this client; upgrade it", result.index + 1);
            return self.encode(&Outcome::Err(BatchError::new(BatchErrorKind::Unsupported, message)));
        }
        match self.encode(outcome) {
            Err(WireError::Malformed) if is_view(outcome) => {
                wire::frame(VERSION, fields::encode_view(outcome), REPLY_BYTES_MAX)
            }
            Err(WireError::Malformed) => self.encode(&Outcome::Err(too_old("client"))),
            encoded => encoded,
        }
    }

    /// For a peer that reads no fields, omits the optional ones, and returns `Malformed` if one is critical.
    fn encode(self, message: &impl Serialize) -> Result<Bytes, WireError> {
        match self.reads_fields {
            true => wire::encode(VERSION, message, REPLY_BYTES_MAX),
            false => wire::frame(VERSION, postcard::to_vec(message).map_err(Into::into), REPLY_BYTES_MAX),
        }
    }
}

pub(crate) fn decode_response(bytes: &[u8]) -> Result<Outcome, WireError> {
    let body = wire::body(VERSION, bytes, REPLY_BYTES_MAX)?;
    match fields::decode(body) {
        Err(fields::FieldError::Unknown(_)) => {
            Ok(fields::decode_unchecked(body).ok().filter(is_view).unwrap_or_else(|| Err(too_old("client"))))
        }
        decoded => decoded.map_err(|_| WireError::Malformed),
    }
}

/// Returns whether a response only describes batches. A client can list and cancel a batch that it could not submit.
fn is_view(outcome: &Outcome) -> bool {
    matches!(outcome, Ok(Response::List(_) | Response::Status(_)))
}

fn too_old(peer: &str) -> BatchError {
    BatchError::new(
        BatchErrorKind::Unsupported,
        format!("the {peer} is too old for an option of this batch; upgrade it"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_base::fields::UnknownField;
    use phalanx_batch::internal::{ItemResult, Retention, Spec, Status};
    use phalanx_jobs::wire::ClassId;

    fn spec<const IS_CRITICAL: bool>() -> Spec {
        let mut spec = Spec::new("b".to_owned(), ClassId { name: "c".into(), version: 1 });
        spec.fields.set(&UnknownField::<IS_CRITICAL>).unwrap();
        spec
    }

    /// Returns whether 0.1.13 accepts a message.
    fn is_released<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> bool {
        bytes[0] == 3 && matches!(postcard::take_from_bytes::<T>(&bytes[1..]), Ok((_, [])))
    }

    #[test]
    fn old_node_gets_no_optional_field_and_no_request_with_a_critical_one() {
        let encode = |spec| Peer::from_greeting(b"").encode_request(Request::Check(Box::new(spec)));
        assert!(is_released::<Request>(&encode(spec::<false>()).unwrap()));
        assert_eq!(encode(spec::<true>()), Err(too_old("control node")));
    }

    #[test]
    fn old_node_gets_no_batch_with_a_retention() {
        let mut spec = spec::<false>();
        spec.fields.set(&Retention(std::time::Duration::from_secs(60))).unwrap();
        let encode = |peer: Peer| peer.encode_request(Request::Check(Box::new(spec.clone())));

        let error = encode(Peer { release: Some(Release::V0_1_13), ..Peer::default() }).unwrap_err();
        assert_eq!(error.kind(), BatchErrorKind::Unsupported);
        assert!(error.to_string().contains("too old for a retention"), "{error}");
        assert!(encode(Peer::from_greeting(GREETING.as_bytes())).is_ok());
    }

    #[test]
    fn every_client_can_list_a_batch_but_not_read_a_result_with_an_unknown_critical_field() {
        let zeros = [0; 32];
        let status = [&fields::encode_view(&(0, spec::<true>())).unwrap()[..], &zeros].concat();
        let status = Status { spec: spec::<true>(), ..postcard::from_bytes(&status).unwrap() };
        let mut result: ItemResult = postcard::from_bytes(&[&b"\0\0\0\0\x01w"[..], &zeros].concat()).unwrap();
        result.end.fields.set(&UnknownField::<true>).unwrap();
        let results =
            Ok(Response::Results { results: vec![result], cursor: 0, is_caught_up: true, is_end: true });
        let list = Ok(Response::List(vec![status]));
        for greeting in ["{}", GREETING] {
            let encode = |outcome| Peer::from_greeting(greeting.as_bytes()).encode_response(outcome).unwrap();
            assert_eq!(is_released::<Outcome>(&encode(&list)), greeting != GREETING);
            assert!(matches!(decode_response(&encode(&list)), Ok(Ok(Response::List(_)))));
            assert_eq!(decode_response(&encode(&results)), Ok(Err(too_old("client"))));
        }
    }

    #[test]
    fn greeting_is_stable() {
        for greeting in [r#"{"reads_fields":true,"has_pipe":true}"#, GREETING] {
            let peer = Peer::from_greeting(greeting.as_bytes());
            assert!(peer.reads_fields && peer.has_pipe, "{greeting}");
        }
        assert_eq!(Peer::from_greeting(GREETING.as_bytes()).release, Some(Release::CURRENT));
    }
}
