//! The wire format of the three handshake messages: a tag byte followed by the postcard-encoded body.
//!
//! The layout of the hello can never change, because it is read before a version is negotiated. It is
//! followed by the entries of an [`Introduction`], which newer versions may extend. Unknown entries are still
//! signed, because the proofs cover the raw bytes. The other two messages allow no trailing bytes.

use phalanx_base::{Boot, Generation, NodeId, Role};
use serde::{Deserialize, Serialize};

use super::error::{HandshakeError, Refusal, Step, WireRange};
use super::introduction::Introduction;
use crate::trust::{LocalNode, SIGNATURE_BYTES, SignedCertificate, check_name};

/// The maximum length of a handshake message. This bounds the memory that an unauthenticated peer can make
/// this node hold.
pub const MESSAGE_BYTES_MAX: usize = 4096;
/// The length of the nonce in a hello.
pub const NONCE_BYTES: usize = 32;

const HELLO: u8 = 1;
const PROOF: u8 = 2;
const VERDICT: u8 = 3;

/// The first handshake message, in which a node states its identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) wire: WireRange,
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
    pub(crate) generation: Generation,
    pub(crate) role: Role,
    pub(crate) nonce: [u8; NONCE_BYTES],
    /// Additional information about the sender. It is encoded as extension entries after the message's fixed
    /// fields.
    #[serde(skip)]
    pub(crate) introduction: Introduction,
    /// The sender's certificate. It is not verified until the sender's authentication message arrives later
    /// in the handshake.
    #[serde(skip)]
    pub(crate) certificate: Option<SignedCertificate>,
}

impl Hello {
    pub(crate) fn new(local: &LocalNode, nonce: [u8; NONCE_BYTES]) -> Self {
        Self {
            wire: WireRange::SUPPORTED,
            cluster: local.cluster.clone(),
            node: local.boot.node.clone(),
            generation: local.boot.generation,
            role: local.role,
            nonce,
            introduction: Introduction::default(),
            certificate: None,
        }
    }

    pub(crate) fn boot(&self) -> Boot {
        Boot { node: self.node.clone(), generation: self.generation }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = postcard::serialize_with_flavor(self, vec![HELLO])
            .expect("postcard can always serialize the numbers and short strings of a hello");
        self.introduction.write(self.certificate.as_ref(), &mut bytes);
        bytes
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (hello, entries): (Self, _) = postcard::take_from_bytes(body).ok()?;
        let (introduction, certificate) = Introduction::read(entries);
        check_name(&hello.cluster).is_ok().then_some(Self { introduction, certificate, ..hello })
    }
}

/// The acceptor's decision to admit or refuse the dialler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// The dialler is admitted and the link is usable.
    Admitted,
    /// The dialler is refused for the given reason.
    Refused(Refusal),
}

impl Verdict {
    pub(crate) fn encode(self) -> Vec<u8> {
        postcard::serialize_with_flavor(&self, vec![VERDICT])
            .expect("postcard can always serialize the numbers of a verdict")
    }
}

/// Encodes a proof message that carries `signature`.
pub(crate) fn encode_proof(signature: &[u8; SIGNATURE_BYTES]) -> Vec<u8> {
    [&[PROOF], signature.as_slice()].concat()
}

/// A decoded handshake message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    Hello(Hello),
    Proof([u8; SIGNATURE_BYTES]),
    Verdict(Verdict),
}

impl Message {
    /// Decodes a message of the type `expected`. The tag is checked first, so the body of any other type is
    /// never decoded.
    pub(crate) fn decode(bytes: &[u8], expected: Step) -> Result<Self, HandshakeError> {
        let malformed = HandshakeError::Malformed { expected };
        let (tag, body) = match bytes.split_first() {
            Some((tag, body)) if bytes.len() <= MESSAGE_BYTES_MAX => (*tag, body),
            _ => return Err(malformed),
        };

        let found = match tag {
            HELLO => Step::Hello,
            PROOF => Step::Proof,
            VERDICT => Step::Verdict,
            _ => return Err(malformed),
        };
        if found != expected {
            return Err(HandshakeError::OutOfOrder { expected, found });
        }

        let message = match found {
            Step::Hello => Hello::decode(body).map(Self::Hello),
            Step::Proof => body.try_into().ok().map(Self::Proof),
            Step::Verdict => decode_exact(body).map(Self::Verdict),
        };
        message.ok_or(malformed)
    }
}

fn decode_exact<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Option<T> {
    postcard::take_from_bytes(body).ok().and_then(|(value, rest)| rest.is_empty().then_some(value))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn hello(cluster: &str, node: &str, role: Role) -> Hello {
        let boot =
            Boot { node: NodeId::new(node).unwrap(), generation: Generation::from_u64(0x1234_5678_9abc) };
        Hello::new(&LocalNode { cluster: cluster.into(), boot, role }, [7; NONCE_BYTES])
    }

    /// Pins the version 1 hello that every release before 0.1.3 sends. The layout never changes, since a
    /// different layout would be a different message.
    #[test]
    fn the_wire_format_is_pinned() {
        // The version range, here 1 to 10, is the only field that changes between releases.
        let mut expected = vec![1, 1, 10, 5];
        expected.extend(b"media\x08camera-7");
        expected.extend([0xbc, 0xb5, 0xe2, 0xb3, 0xc5, 0xc6, 0x04, 1]);
        expected.extend([7; NONCE_BYTES]);
        let released = hello("media", "camera-7", Role::Worker);
        assert_eq!(released.encode(), expected);
        assert_eq!(Message::decode(&expected, Step::Hello), Ok(Message::Hello(released.clone())));
        let introduction =
            Introduction { previous: Some(Generation::from_u64(7)), ..Introduction::default() };
        let current = Hello { introduction, ..released };
        expected.extend([2, 8, 0, 7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(current.encode(), expected);
        assert_eq!(Message::decode(&expected, Step::Hello), Ok(Message::Hello(current)));
        assert_eq!(encode_proof(&[9; SIGNATURE_BYTES]), [vec![2], vec![9; SIGNATURE_BYTES]].concat());
        assert_eq!(Verdict::Admitted.encode(), [3, 0]);
        let stale = Verdict::Refused(Refusal::Stale { known: Generation::from_u64(300) });
        assert_eq!(stale.encode(), [3, 1, 0, 0xac, 0x02]);
        assert_eq!(Verdict::Refused(Refusal::Busy).encode(), [3, 1, 1]);
        assert_eq!(Verdict::Refused(Refusal::Myself).encode(), [3, 1, 2]);
        assert_eq!(Verdict::Refused(Refusal::NameTaken).encode(), [3, 1, 3]);
    }

    #[test]
    fn only_the_hello_may_have_trailing_bytes() {
        let hello = hello("media", "camera-7", Role::Control);
        let longer = [hello.encode(), vec![1, 2, 3]].concat();
        assert!(hello.introduction.is_empty());
        assert_eq!(Message::decode(&longer, Step::Hello), Ok(Message::Hello(hello)));
        let long_verdict = [Verdict::Admitted.encode(), vec![0]].concat();
        let malformed = HandshakeError::Malformed { expected: Step::Verdict };
        assert_eq!(Message::decode(&long_verdict, Step::Verdict), Err(malformed));
        let too_long = [longer, vec![0; MESSAGE_BYTES_MAX]].concat();
        let malformed = HandshakeError::Malformed { expected: Step::Hello };
        assert_eq!(Message::decode(&too_long, Step::Hello), Err(malformed));
    }

    #[test]
    fn invalid_cluster_name_in_hello_is_rejected() {
        let mut bad = hello("media", "camera-7", Role::Control);
        bad.cluster = "a\nb".into();
        let malformed = HandshakeError::Malformed { expected: Step::Hello };
        assert_eq!(Message::decode(&bad.encode(), Step::Hello), Err(malformed));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_decoded_or_rejected(tag in 0_u8..5, body: Vec<u8>, step in 0_usize..3) {
            let expected = [Step::Hello, Step::Proof, Step::Verdict][step];
            let _ = Message::decode(&[vec![tag], body].concat(), expected);
        }
    }
}
