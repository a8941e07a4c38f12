#![doc = include_str!("../README.md")]

mod access;
mod client_end;
mod clients;
mod codec;
mod missed;
mod worker_client;

pub use access::{Action, Identity, Permit, Readable, Rule, Rules, Who};
pub use client_end::{ClientEnd, ClientEndSettings, ClientEvent, GivenUp, ServerFault};
pub use clients::{
    ClientInfo, ClientQuestion, ClientSettings, Clients, ClientsStatus, ConnectionId, Contested, Output,
    Peer, Refusal, Refused,
};
pub use codec::{
    Ack, CONNECT_BYTES_MAX, Connect, Decoder, Disconnect, FILTERS_MAX, Malformed, OTHER_BYTES_MAX,
    PACKET_BYTES_MAX, Packet, Publish, Reason, RetainHandling, Subscribe, USER_PROPERTIES_MAX, Unsubscribe,
    Version, Wanted, Will,
};
pub use worker_client::WorkerClient;

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::clients::migration::CODECS;
    pub use crate::clients::{StateWrite, StorageMode, StoredEntry, WriteResult};
}
