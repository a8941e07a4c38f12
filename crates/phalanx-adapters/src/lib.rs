#![doc = include_str!("../README.md")]

mod caller;
mod carrier;
mod gossip;
mod member;
mod node;
mod peers;
mod settings;
mod worker;

pub use caller::Caller;
pub use carrier::carrier;
pub use gossip::Gossip;
pub use member::{Member, MemberInfo};
#[doc(no_inline)]
pub use phalanx_base::NodeId;
#[doc(no_inline)]
pub use phalanx_transport::Secret;
pub use settings::{Settings, StartError};
pub use worker::Worker;

/// The interface for the other Phalanx crates. It is unsupported, and may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::carrier::{
        ANCHOR_FRAME, SERVICE_FRAME, STATE_FRAME, Trust, link_id, stream, trusted_carrier, unread,
    };
    pub use crate::node::is_refusal;
}
