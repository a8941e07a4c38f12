#![doc = include_str!("../README.md")]

pub mod credentials;
pub mod net;
pub mod protocol;

mod admit;
mod auth;
mod auth_channel;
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
pub use frame::{Frame, FrameCaps};
pub use link::{FrameReceiver, FrameSender, Link, LinkId, Peer};
pub use link_error::{DatagramError, StreamError};
pub use seams::{Seams, TlsProvider};
pub use trust::{Credential, LocalNode, Secret};

// Every name of these modules is also available at the root.
#[doc(no_inline)]
pub use self::{credentials::*, net::*, protocol::*};

#[doc(hidden)]
pub use mux::multiplexed;
#[doc(hidden)]
pub use tcp::TicketListener;
#[doc(hidden)]
pub use ticket::{Ticket, TicketDialler};
#[doc(hidden)]
pub use trust::EncryptionKey;

// Aliases that keep the released names of these types working.
#[doc(no_inline)]
pub use self::{
    Certificate as Passport, CertificateError as PassportError, CertificateKey as PassportKey,
    CertificateKind as PassportKind, OperatorRole as Right, Permissions as Rights,
    PermissionsError as RightsError, SignedCertificate as SignedPassport, UnknownRole as UnknownRight,
};
