//! The stream of a link on which a bulk connection is negotiated.

use std::collections::VecDeque;

use bytes::Bytes;
use quinn::{RecvStream, SendStream};

use crate::bulk::auth::Name;
use crate::mux::carrier::Halves;

/// A signal stream. The end that accepts the bulk connection sends its name, and the other end sends nothing.
/// Dropping the stream ends the attempt.
pub(crate) enum SignalStream {
    Quic(SendStream, RecvStream),
    Tcp(Halves),
}

impl SignalStream {
    /// Returns `None` if the peer has ended the attempt or the link is lost.
    pub(super) async fn send_name(&mut self, name: &Name) -> Option<()> {
        match self {
            Self::Quic(send, _) => send.write_all(name).await.ok(),
            // An empty pipe takes the name in one write.
            Self::Tcp((send, _)) => {
                send.write(&mut VecDeque::from([Bytes::copy_from_slice(name)])).await.ok()
            }
        }
    }

    /// Returns `None` if the peer declines to send a name.
    pub(super) async fn receive_name(&mut self) -> Option<Name> {
        match self {
            Self::Quic(_, recv) => {
                let mut name = Name::default();
                recv.read_exact(&mut name).await.ok()?;
                Some(name)
            }
            Self::Tcp((_, recv)) => {
                let mut received = Vec::new();
                while received.len() < size_of::<Name>() {
                    if !recv.read(|chunk| received.extend_from_slice(&chunk)).await.ok()? {
                        return None;
                    }
                }
                received.try_into().ok()
            }
        }
    }

    /// Waits until the dialling end has ended the attempt. Any data or error ends the wait too.
    pub(super) async fn ended(&mut self) {
        match self {
            Self::Quic(_, recv) => drop(recv.read_to_end(0).await),
            Self::Tcp((_, recv)) => drop(recv.read(drop).await),
        }
    }
}

impl Drop for SignalStream {
    fn drop(&mut self) {
        // quinn finishes a dropped stream by itself.
        if let Self::Tcp((send, _)) = self {
            // Fails only if the stream has already ended.
            let _ = send.finish();
        }
    }
}
