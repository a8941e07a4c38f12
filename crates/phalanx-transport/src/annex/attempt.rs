//! Negotiation of a bulk connection: one end sends a name over a stream of the link, and the other end dials.

use std::sync::{Arc, Weak};

use quinn::{Connection, RecvStream, SendStream};
use tokio::time::timeout;

use super::{Annexes, Name, SIGNAL};
use crate::handshake::End;
use crate::quic::carrier::QuicCarrier;
use crate::traffic::priority;
use phalanx_base::Lane;

/// Returns a future that tries to establish a bulk connection for `link`.
pub(super) fn attempt(
    annexes: Arc<Annexes>,
    link: &Arc<QuicCarrier>,
) -> impl Future<Output = ()> + Send + 'static {
    let (connection, end) = (link.connection().clone(), link.annex().end);
    // The attempt must not keep the link alive after callers have dropped it.
    let link = Arc::downgrade(link);
    async move {
        let work = async {
            let streams = signal(&connection).await?;
            match end {
                End::Dialler => dial(&annexes, &link, streams).await,
                End::Acceptor => expect(&annexes, &link, streams).await,
            }
        };
        run(&annexes, &connection, work).await;
        settle(&link);
    }
}

/// Handles the peer's request for a bulk connection.
pub(crate) fn handle_signal(link: &Arc<QuicCarrier>, streams: (SendStream, RecvStream)) {
    // Dropping the stream declines the request.
    let Some(annexes) = link.annex().annexes.clone() else { return };
    let (connection, end) = (link.connection().clone(), link.annex().end);
    let link = Arc::downgrade(link);
    let spawn = annexes.spawn.clone();
    spawn.spawn(Box::pin(async move {
        let work = async {
            match end {
                End::Dialler => dial(&annexes, &link, streams).await,
                End::Acceptor if annexes.listens => expect(&annexes, &link, streams).await,
                End::Acceptor => None,
            }
        };
        run(&annexes, &connection, work).await;
    }));
}

/// Runs `work` until it completes, the handshake timeout expires or the QUIC connection closes.
async fn run(annexes: &Annexes, connection: &Connection, work: impl Future<Output = Option<()>>) {
    tokio::select! {
        biased;
        _ = connection.closed() => {}
        // The outcome is recorded in the link's state.
        _ = timeout(annexes.handshake_timeout, work) => {}
    }
}

fn settle(link: &Weak<QuicCarrier>) {
    if let Some(link) = link.upgrade() {
        link.annex().settle();
    }
}

/// Opens the signal stream, on which the bulk connection is negotiated.
async fn signal(connection: &Connection) -> Option<(SendStream, RecvStream)> {
    let (mut send, recv) = connection.open_bi().await.ok()?;
    send.set_priority(priority(Lane::Control)).ok()?;
    send.write_all(&[SIGNAL]).await.ok()?;
    Some((send, recv))
}

/// Reads the name from the signal stream and dials the bulk connection. The stream is closed when the dial
/// succeeds or fails.
async fn dial(
    annexes: &Annexes,
    link: &Weak<QuicCarrier>,
    (_send, mut recv): (SendStream, RecvStream),
) -> Option<()> {
    let mut name = Name::default();
    recv.read_exact(&mut name).await.ok()?;
    annexes.dial(link, name).await
}

/// Sends a new name on the signal stream, and waits until the peer has dialled or abandoned the attempt.
async fn expect(
    annexes: &Annexes,
    link: &Weak<QuicCarrier>,
    (mut send, mut recv): (SendStream, RecvStream),
) -> Option<()> {
    let name = annexes.expect(&link.upgrade()?);
    send.write_all(&name).await.ok()?;
    // The peer sends no data. It closes the stream when it is done.
    recv.read_to_end(0).await.ok().map(drop)
}
