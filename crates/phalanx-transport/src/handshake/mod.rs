//! The mutual authentication handshake, as a strict state machine without I/O, a clock or randomness.
//!
//! ```text
//! dialler   HELLO →          ← HELLO   acceptor
//!           PROOF →                    verifies, and only then
//!                            ← PROOF   answers
//!        verifies            ← VERDICT
//! ```
//!
//! A *proof* is an Ed25519 signature over
//! `label ‖ direction ‖ TLS exporter ‖ dialler's hello ‖ acceptor's hello`. It is made with the key of the
//! role that the hello claims, or of the certificate in the hello. The exporter (RFC 8446, section 7.5)
//! differs in every TLS session, so a proof cannot be reused in another session. This defeats a man in the
//! middle, who has two sessions. Signing the direction prevents a node's proof from being reflected back to
//! it. Signing the hellos prevents version downgrades, and keeps the proof from being forwarded to another
//! node.
//!
//! The dialler authenticates first and the acceptor verifies it before answering, so a listening node never
//! signs anything for an unauthenticated peer. The dialler does sign for an unauthenticated peer, but only
//! over the exporter of that session.
//!
//! Everything received before the proofs is unauthenticated, on both sides. It may end this handshake but
//! must have no other effect. The verdict, on which a node may act, therefore comes last and is read only
//! after the acceptor's proof.

mod error;
mod introduction;
mod message;

use std::collections::VecDeque;
use std::sync::Arc;

use phalanx_base::{Boot, Role};

use self::message::{Message, Verdict, encode_proof};
use crate::trust::{Certificate, Credential, LocalNode, SecretId, SignedCertificate};

pub(crate) use error::WRONG_SECRET;
pub use error::{HandshakeError, Refusal, Step, WireRange};
pub use introduction::Introduction;
pub(crate) use message::Hello;
pub use message::{MESSAGE_BYTES_MAX, NONCE_BYTES};

/// The number of bytes taken from the TLS exporter.
pub const EXPORTER_BYTES: usize = 32;
/// The label passed to the TLS exporter.
pub(crate) const EXPORTER_LABEL: &[u8] = b"EXPORTER-phalanx/1-proof";

/// A domain separator that distinguishes handshake signatures from anything else these keys sign.
const PROOF_LABEL: &[u8] = b"phalanx/1 proof\0";

/// The side of a connection that a node is on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The end that opened the connection.
    Dialler,
    /// The end that accepted the connection.
    Acceptor,
}

/// The identity of an authenticated peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proven {
    /// The peer's name and generation. Authentication establishes that the peer belongs to the cluster, but
    /// the ID itself is self-reported.
    pub boot: Boot,
    /// The role with which the peer authenticated.
    pub role: Role,
    /// The negotiated wire version.
    pub wire: u16,
}

/// An event that the driver of a [`Handshake`] must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandshakeEvent {
    /// The dialler has authenticated. Respond with [`Handshake::handle_admission`]. Emitted only at the
    /// acceptor.
    AskAdmission(Proven),
    /// Both ends have authenticated and the acceptor has admitted the dialler. The link is usable once the
    /// remaining messages are sent.
    Done(Proven),
    /// The handshake failed. After [`HandshakeError::Refused`] at the acceptor, send the remaining messages
    /// and let the dialler close the connection. Otherwise close it immediately.
    Failed(HandshakeError),
}

#[derive(Debug)]
enum State {
    /// No message has been received yet.
    AwaitHello,
    /// The hellos have been exchanged, and the peer's proof is next.
    AwaitProof { peer: Proven, transcript: Transcript },
    /// The acceptor is waiting for its driver to admit or refuse the dialler.
    AwaitAdmission { peer: Proven, transcript: Transcript },
    /// The acceptor has authenticated, and the dialler is waiting for its verdict.
    AwaitVerdict { peer: Proven },
    /// The handshake has succeeded or failed. Further messages are ignored.
    Finished,
}

/// The encoded hello messages of the dialler and the acceptor. Both ends sign them during the handshake.
#[derive(Debug)]
struct Transcript {
    dialler: Vec<u8>,
    acceptor: Vec<u8>,
}

/// The handshake state machine for one end of a connection.
///
/// - Inputs: [`handle_message`](Self::handle_message) and [`handle_admission`](Self::handle_admission).
/// - Outputs: [`poll_transmit`](Self::poll_transmit) and [`poll_event`](Self::poll_event). Call both until
///   they return `None`, once at the start and after each input.
///
/// The driver must limit incoming messages to [`MESSAGE_BYTES_MAX`] bytes, enforce a timeout, and close the
/// connection if the handshake fails.
#[derive(Debug)]
pub struct Handshake {
    end: End,
    local: Hello,
    credential: Credential,
    exporter: [u8; EXPORTER_BYTES],
    /// The identity that the peer claims in its hello.
    claimed: Option<Boot>,
    /// The additional information that the peer reported about itself in its hello message.
    introduction: Introduction,
    /// The unverified certificate from the peer's hello. It is checked when the peer's proof arrives.
    presented: Option<SignedCertificate>,
    /// The verified certificate with which the peer authenticated.
    certificate: Option<Arc<Certificate>>,
    state: State,
    transmits: VecDeque<Vec<u8>>,
    events: VecDeque<HandshakeEvent>,
}

impl Handshake {
    /// Creates a handshake. `exporter` must come from this connection's TLS session, and `nonce` must be
    /// random.
    #[expect(clippy::needless_pass_by_value, reason = "the signature is part of the released API")]
    #[must_use]
    pub fn new(
        end: End,
        local: &LocalNode,
        credential: Credential,
        exporter: [u8; EXPORTER_BYTES],
        nonce: [u8; NONCE_BYTES],
    ) -> Self {
        Self::with_hello(end, Hello::new(local, nonce), &credential, exporter)
    }

    /// Like [`new`](Self::new), but takes a prepared hello. Adds the credential's certificate to the hello,
    /// if it has one.
    pub(crate) fn with_hello(
        end: End,
        mut local: Hello,
        credential: &Credential,
        exporter: [u8; EXPORTER_BYTES],
    ) -> Self {
        let credential = credential.snapshot();
        if let Some(certificate) = credential.certificate(local.role) {
            local.introduction.knows_passports = true;
            local.certificate = Some(certificate);
        }

        let mut transmits = VecDeque::new();
        if end == End::Dialler {
            transmits.push_back(local.encode());
        }

        Self {
            end,
            local,
            credential,
            exporter,
            claimed: None,
            introduction: Introduction::default(),
            presented: None,
            certificate: None,
            state: State::AwaitHello,
            transmits,
            events: VecDeque::new(),
        }
    }

    /// Handles one complete message from the peer. Does nothing once the handshake has finished.
    pub fn handle_message(&mut self, bytes: &[u8]) {
        let Some(expected) = self.expected() else { return };
        let outcome = Message::decode(bytes, expected).and_then(|message| self.advance(message, bytes));
        if let Err(error) = outcome {
            self.fail(error);
        }
    }

    /// Admits or refuses the dialler in response to [`HandshakeEvent::AskAdmission`]. Does nothing at any
    /// other time.
    pub fn handle_admission(&mut self, admission: Result<(), Refusal>) {
        let (peer, transcript) = match std::mem::replace(&mut self.state, State::Finished) {
            State::AwaitAdmission { peer, transcript } => (peer, transcript),
            other => {
                self.state = other;
                return;
            }
        };

        if let Err(error) = self.send_proof(&transcript) {
            return self.fail(error);
        }

        match admission {
            Ok(()) => {
                self.transmits.push_back(Verdict::Admitted.encode());
                self.events.push_back(HandshakeEvent::Done(peer));
            }
            Err(refusal) => {
                self.transmits.push_back(Verdict::Refused(refusal).encode());
                self.events.push_back(HandshakeEvent::Failed(HandshakeError::Refused(refusal)));
            }
        }
    }

    /// Returns the next message to send to the peer.
    pub fn poll_transmit(&mut self) -> Option<Vec<u8>> {
        self.transmits.pop_front()
    }

    /// Returns the next event for the driver.
    pub fn poll_event(&mut self) -> Option<HandshakeEvent> {
        self.events.pop_front()
    }

    /// Returns this node's hello.
    pub(crate) fn local(&self) -> &Hello {
        &self.local
    }

    /// Returns the identity that the peer claims, which may not be authenticated yet. Returns `None` before
    /// the peer's hello.
    #[must_use]
    pub fn claimed(&self) -> Option<&Boot> {
        self.claimed.as_ref()
    }

    /// Returns the peer's introduction: the additional, self-reported information in its hello message. It is
    /// empty until that message arrives, and may not be authenticated yet.
    #[must_use]
    pub fn introduction(&self) -> &Introduction {
        &self.introduction
    }

    /// Returns the certificate with which the peer authenticated, or `None` if the peer used the secret or
    /// has not authenticated yet. The caller must check for expiry and revocation.
    #[must_use]
    pub fn passport(&self) -> Option<&Arc<Certificate>> {
        self.certificate.as_ref()
    }

    /// Returns the type of the next expected message, or `None` once the handshake has finished.
    ///
    /// While the acceptor is deciding whether to admit the dialler, it expects no message, and this returns
    /// `Step::Verdict`. A dialler must never send a verdict, so any message in that state fails the
    /// handshake.
    pub(crate) fn expected(&self) -> Option<Step> {
        match self.state {
            State::AwaitHello => Some(Step::Hello),
            State::AwaitProof { .. } => Some(Step::Proof),
            State::AwaitAdmission { .. } | State::AwaitVerdict { .. } => Some(Step::Verdict),
            State::Finished => None,
        }
    }

    fn advance(&mut self, message: Message, raw: &[u8]) -> Result<(), HandshakeError> {
        match (std::mem::replace(&mut self.state, State::Finished), message) {
            (State::AwaitHello, Message::Hello(hello)) => self.on_hello(&hello, raw),
            (State::AwaitProof { peer, transcript }, Message::Proof(proof)) => {
                self.on_proof(peer, transcript, &proof)
            }
            (State::AwaitVerdict { peer }, Message::Verdict(verdict)) => self.on_verdict(peer, verdict),
            // `Message::decode` returns only the message that `expected` names, so this is a verdict sent by
            // a dialler.
            (_, _) => Err(HandshakeError::Malformed { expected: Step::Verdict }),
        }
    }

    fn on_hello(&mut self, theirs: &Hello, raw: &[u8]) -> Result<(), HandshakeError> {
        self.claimed = Some(theirs.boot());
        self.introduction = theirs.introduction;
        self.presented.clone_from(&theirs.certificate);
        let wire = self.negotiate(theirs)?;
        let peer = Proven { boot: theirs.boot(), role: theirs.role, wire };
        let ours = self.local.encode();
        let transcript = match self.end {
            End::Dialler => {
                let transcript = Transcript { dialler: ours, acceptor: raw.to_vec() };
                self.send_proof(&transcript)?;
                transcript
            }
            End::Acceptor => {
                self.transmits.push_back(ours.clone());
                Transcript { dialler: raw.to_vec(), acceptor: ours }
            }
        };
        self.state = State::AwaitProof { peer, transcript };
        Ok(())
    }

    /// Checks that the two hellos are compatible, and returns the negotiated wire version. Both ends reach
    /// the same result.
    fn negotiate(&self, theirs: &Hello) -> Result<u16, HandshakeError> {
        let ours = &self.local;
        let Some(wire) = ours.wire.common(theirs.wire) else {
            return Err(HandshakeError::Version { ours: ours.wire, theirs: theirs.wire });
        };

        if ours.cluster != theirs.cluster {
            let ours = ours.cluster.clone();
            let theirs = theirs.cluster.clone();
            return Err(HandshakeError::WrongCluster { ours, theirs });
        }
        if ours.boot() == theirs.boot() {
            return Err(HandshakeError::Myself);
        }

        match (ours.role, theirs.role) {
            (Role::Control, _) | (_, Role::Control) => {}
            (Role::Worker | Role::Operator, Role::Worker | Role::Operator) => {
                return Err(HandshakeError::NoControl);
            }
        }

        if ours.certificate.is_some() && !theirs.introduction.knows_passports {
            // Report a version mismatch, because a peer without certificate support would check the signature
            // against the secret and report a wrong secret.
            return Err(HandshakeError::Version { ours: ours.wire, theirs: theirs.wire });
        }

        Ok(wire)
    }

    fn on_proof(&mut self, peer: Proven, transcript: Transcript, proof: &[u8]) -> Result<(), HandshakeError> {
        let theirs = match self.end {
            End::Dialler => End::Acceptor,
            End::Acceptor => End::Dialler,
        };
        let signed = signed_bytes(theirs, &self.exporter, &transcript);
        let presented = self.presented.take();

        // From here on, use only the secret that the peer used.
        self.credential = self.credential.used_by(&self.local.cluster, presented.as_ref(), &signed, proof);
        if let Some(presented) = presented {
            self.certificate = Some(Arc::new(self.verify_certificate(&peer, &presented, &signed, proof)?));
        } else if !self.credential.verify(peer.role, &signed, proof) {
            // A peer that signs with the other role's key has a credential of this cluster, but for the wrong
            // role.
            let other = if peer.role == Role::Worker { Role::Control } else { Role::Worker };
            if self.credential.verify(other, &signed, proof) {
                return Err(HandshakeError::RoleNotProven { claimed: peer.role });
            }
            return Err(HandshakeError::WrongSecret);
        }

        self.state = match self.end {
            End::Dialler => State::AwaitVerdict { peer },
            End::Acceptor => {
                self.events.push_back(HandshakeEvent::AskAdmission(peer.clone()));
                State::AwaitAdmission { peer, transcript }
            }
        };
        Ok(())
    }

    /// Verifies the certificate that a peer presents. It must belong to this cluster and match the hello, and
    /// its holder must have signed this handshake.
    fn verify_certificate(
        &self,
        peer: &Proven,
        presented: &SignedCertificate,
        signed: &[u8],
        proof: &[u8],
    ) -> Result<Certificate, HandshakeError> {
        let certificate = self.credential.read_passport(&self.local.cluster, presented);
        let certificate = certificate.map_err(|_| HandshakeError::WrongSecret)?;
        if (certificate.role, &certificate.name) != (peer.role, &peer.boot.node) {
            return Err(HandshakeError::RoleNotProven { claimed: peer.role });
        }
        if certificate.verify(signed, proof) { Ok(certificate) } else { Err(HandshakeError::WrongSecret) }
    }

    fn on_verdict(&mut self, peer: Proven, verdict: Verdict) -> Result<(), HandshakeError> {
        match verdict {
            Verdict::Admitted => self.events.push_back(HandshakeEvent::Done(peer)),
            // This refusal makes a node shut down, so only a control node may send it.
            Verdict::Refused(Refusal::Stale { .. }) if peer.role != Role::Control => {
                return Err(HandshakeError::Malformed { expected: Step::Verdict });
            }
            Verdict::Refused(refusal) => return Err(HandshakeError::Refused(refusal)),
        }
        Ok(())
    }

    fn send_proof(&mut self, transcript: &Transcript) -> Result<(), HandshakeError> {
        let role = self.local.role;
        let signed = signed_bytes(self.end, &self.exporter, transcript);
        let proof =
            self.credential.sign(role, &signed).ok_or(HandshakeError::RoleNotProven { claimed: role })?;
        self.transmits.push_back(encode_proof(&proof));
        Ok(())
    }

    fn fail(&mut self, error: HandshakeError) {
        self.state = State::Finished;
        self.events.push_back(HandshakeEvent::Failed(error));
    }
}

/// Returns the bytes that one side of the handshake (`end`) signs. They include both hello messages, each
/// prefixed with its length, so that two different pairs of messages never produce the same bytes.
fn signed_bytes(end: End, exporter: &[u8; EXPORTER_BYTES], transcript: &Transcript) -> Vec<u8> {
    let mut bytes = PROOF_LABEL.to_vec();
    bytes.push(match end {
        End::Dialler => b'd',
        End::Acceptor => b'a',
    });
    bytes.extend_from_slice(exporter);
    for hello in [&transcript.dialler, &transcript.acceptor] {
        bytes.extend_from_slice(&(hello.len() as u32).to_le_bytes());
        bytes.extend_from_slice(hello);
    }
    bytes
}

#[cfg(test)]
mod tests;

impl Handshake {
    /// Returns the ID of the secret with which both ends authenticated. Only meaningful after the handshake
    /// has succeeded.
    pub(crate) fn secret_id(&self) -> SecretId {
        self.credential.present_public()
    }
}
