//! Carries chunks between linked nodes in pipes on their bulk connections, which cost a fraction of the CPU time of calls.
//!
//! A worker's pipes lead to its owner, which reads its own replica and forwards writes. The batch's scheduler
//! authorizes that with a [`Pass`]. Control nodes use the same pipes for their requests to other replicas.
//!
//! No transfer depends on a pipe. Calls carry the chunk while the pipe is being opened, if the peer is of version
//! 0.1.14, and after any failure. The scheduler therefore still learns of every lost chunk and full disk.

mod owner;
mod pipes;
mod protocol;
mod server;

use phalanx_base::fields::{Codec, recode};

pub(super) use self::owner::Owner;
pub(super) use self::pipes::Pipes;
pub(super) use self::protocol::Pass;
pub(super) use self::server::StreamServer;

/// The messages of workers, for fuzzing.
pub(super) const CODECS: &[Codec] = &[recode::<protocol::Request>];
