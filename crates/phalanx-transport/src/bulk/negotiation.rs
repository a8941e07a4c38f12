//! Negotiation of a bulk connection: one end sends a name over a stream of the link, and the other end dials.

use std::sync::{Arc, Weak};

use quinn::{Connection, RecvStream, SendStream};
use tokio::time::{Instant, timeout};

use super::{BulkConnector, Name, SIGNAL};
use crate::handshake::End;
use crate::quic::carrier::QuicCarrier;
use crate::traffic::priority;
use phalanx_base::Lane;

/// Returns a future that tries to establish a bulk connection for `link`.
pub(super) fn establish(
    connector: Arc<BulkConnector>,
    link: &Arc<QuicCarrier>,
) -> impl Future<Output = ()> + Send + 'static {
    let connection = link.connection().clone();
    let end = link.bulk().end;
    // The attempt must not keep the link alive after callers have dropped it.
    let link = Arc::downgrade(link);
    async move {
        let work = async {
            let streams = open_signal_stream(&connection).await?;
            match end {
                End::Dialler => dial(&connector, &link, streams).await,
                End::Acceptor => await_dial(&connector, &link, streams).await,
            }
        };
        run(&connector, &connection, work).await;
        finish_attempt(&link);
    }
}

/// Handles the peer's request for a bulk connection.
pub(crate) fn handle_signal(link: &Arc<QuicCarrier>, streams: (SendStream, RecvStream)) {
    // Dropping the stream declines the request.
    let Some(connector) = link.bulk().connector.clone() else { return };
    // If only one direction has stalled, the peer has seen no timeout.
    if link.bulk().state().has_stalled(Instant::now()) {
        return;
    }

    let connection = link.connection().clone();
    let end = link.bulk().end;
    let is_first = link.bulk().join_attempt();
    let link = Arc::downgrade(link);
    let spawn = connector.spawn.clone();

    spawn.spawn(Box::pin(async move {
        let work = async {
            match end {
                End::Dialler if is_first => dial(&connector, &link, streams).await,
                // This end is dialling already. The peer takes the end of the stream for the end of the attempt.
                End::Dialler => {
                    link.upgrade()?.bulk().attempt_finished().await;
                    None
                }
                End::Acceptor if connector.listens => await_dial(&connector, &link, streams).await,
                End::Acceptor => None,
            }
        };

        run(&connector, &connection, work).await;
        if is_first {
            finish_attempt(&link);
        }
    }));
}

/// Runs `work` until it completes, the handshake timeout expires or the QUIC connection closes.
async fn run(connector: &BulkConnector, connection: &Connection, work: impl Future<Output = Option<()>>) {
    tokio::select! {
        biased;
        _ = connection.closed() => {}
        // The outcome is recorded in the link's state.
        _ = timeout(connector.handshake_timeout, work) => {}
    }
}

fn finish_attempt(link: &Weak<QuicCarrier>) {
    if let Some(link) = link.upgrade() {
        link.bulk().finish_attempt();
    }
}

/// Opens the signal stream, on which the bulk connection is negotiated.
async fn open_signal_stream(connection: &Connection) -> Option<(SendStream, RecvStream)> {
    let (mut send, recv) = connection.open_bi().await.ok()?;
    send.set_priority(priority(Lane::Control)).ok()?;
    send.write_all(&[SIGNAL]).await.ok()?;
    Some((send, recv))
}

/// Reads the name for a bulk connection, which the peer sends on the negotiation stream, and dials that
/// connection. The stream is closed when the dial succeeds or fails.
async fn dial(
    connector: &BulkConnector,
    link: &Weak<QuicCarrier>,
    (_send, mut recv): (SendStream, RecvStream),
) -> Option<()> {
    let name = async {
        let mut name = Name::default();
        recv.read_exact(&mut name).await.ok().map(|()| name)
    };
    connector.dial(link, name).await
}

/// Sends the peer the random identifier for the bulk connection over the negotiation stream. Then waits
/// until the peer has dialled that connection or abandoned the attempt.
async fn await_dial(
    connector: &BulkConnector,
    link: &Weak<QuicCarrier>,
    (mut send, mut recv): (SendStream, RecvStream),
) -> Option<()> {
    let name = connector.expect(&link.upgrade()?);
    send.write_all(&name).await.ok()?;
    // The peer sends no data. It closes the stream when it is done.
    recv.read_to_end(0).await.ok().map(drop)
}
