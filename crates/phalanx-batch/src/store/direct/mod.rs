//! Transfers of chunks that bypass the control nodes.
//!
//! A control node gives a worker or a client a *route* for one batch: the addresses of the storage workers, with
//! tickets. Every failure and every miss falls back to the relay through a control node, which alone decides that a
//! chunk is lost or that the disks are full.

mod client;
mod connections;
mod frames;
mod inputs;
mod issuer;
mod listener;
mod memo;
mod protocol;
mod recent;
mod storage;
#[cfg(test)]
mod tests;
mod worker;

use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_base::fields::{Codec, recode};

pub use self::client::with_direct_transfers;
pub use self::inputs::send_input;
pub(super) use self::issuer::Issuer;
pub(crate) use self::worker::Peers;

/// The messages of direct transfers, for fuzzing.
pub(super) const CODECS: &[Codec] = &[
    recode::<protocol::Call>,
    recode::<protocol::Listing>,
    recode::<protocol::Claims>,
    recode::<protocol::Request>,
];

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
