#![doc = include_str!("../README.md")]

mod admit;
mod auth;
mod bind_error;
mod bulk;
mod canonical;
mod close;
mod config;
mod dial;
mod dial_error;
mod endpoint;
mod entropy;
mod evidence;
#[cfg(test)]
mod faulty_network;
mod frame;
mod handshake;
mod host_names;
mod http_head;
mod link;
mod link_error;
mod mux;
mod network;
mod network_tokio;
mod proxy;
mod quic;
mod seams;
mod tcp;
mod ticket;
mod tls;
mod traffic;
mod trust;

pub use admit::{Admit, AdmitAll};
pub use bind_error::BindError;
pub use close::{CloseReason, LinkLost};
pub use config::EndpointConfig;
pub use dial_error::DialError;
pub use endpoint::Endpoint;
pub use entropy::SystemEntropy;
pub use frame::{FRAME_BYTES_MAX, Frame, FrameCaps, FrameDecoder, FrameError};
pub use handshake::{
    EXPORTER_BYTES, End, Handshake, HandshakeError, HandshakeEvent, Introduction, MESSAGE_BYTES_MAX,
    NONCE_BYTES, Proven, Refusal, Step, WireRange,
};
pub use host_names::HostNames;
pub use link::{FrameReceiver, FrameSender, Link, LinkId, Peer};
pub use link_error::{DatagramError, StreamError};
#[doc(hidden)]
pub use mux::multiplexed;
pub use network::{
    ByteStream, CongestionMark, Connecting, Network, Received, Tcp, TcpListener, Transmit, UdpSocket,
    Unreachable, Writable,
};
pub use network_tokio::TokioNetwork;
pub use proxy::{FindingProxy, HttpProxy};
pub use seams::{Seams, TlsProvider};
#[doc(hidden)]
pub use tcp::TicketListener;
pub use tcp::websocket::{UpgradeError, UpgradeRequest, WebSocketStream, refusal as upgrade_refusal};
#[doc(hidden)]
pub use ticket::{Ticket, TicketDialler};
#[doc(hidden)]
pub use trust::EncryptionKey;
pub use trust::{
    CLUSTER_NAME_BYTES_MAX, Certificate, CertificateError, CertificateKey, CertificateKind, ClusterId,
    ClusterNameError, Credential, CredentialChanges, LocalNode, Login, LoginError, OperatorRole,
    PASSPORT_BYTES_MAX, PASSWORD_BYTES_MAX, PASSWORD_CHARACTERS_MIN, PasswordError, Permissions,
    PermissionsError, Secret, SecretTextError, Secrets, SecretsError, SignedCertificate, UnknownRole,
    WorkerCredential, WorkerCredentials,
};

// Aliases that keep the released names of these types working.
#[doc(no_inline)]
pub use self::{
    Certificate as Passport, CertificateError as PassportError, CertificateKey as PassportKey,
    CertificateKind as PassportKind, OperatorRole as Right, Permissions as Rights,
    PermissionsError as RightsError, SignedCertificate as SignedPassport, UnknownRole as UnknownRight,
};
