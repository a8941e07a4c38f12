//! The requests that a guest's thread sends to its async task.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

/// A request from a guest for an operation that only its task can perform.
#[derive(Debug)]
pub(super) enum GuestRequest {
    /// Emit this event. The reply is whether it was accepted.
    Emit(Bytes, oneshot::Sender<bool>),
    /// Wait up to this long for a command.
    Wait(Duration, oneshot::Sender<WaitOutcome>),
    /// Reply to the current command. The result is whether a command was waiting for a reply.
    Reply(Bytes, oneshot::Sender<bool>),
}

/// The outcome of waiting for a command.
#[derive(Debug)]
pub(super) enum WaitOutcome {
    Command(Bytes),
    TimedOut,
    Stopping,
}
