//! Negotiation of a bulk connection: one end sends a name over a stream of the link, and the other end dials.

use std::sync::{Arc, Weak};

use tokio::time::{Instant, timeout};

use super::{BulkConnector, ParentLink, SignalStream};
use crate::handshake::End;

/// Returns a future that tries to establish a bulk connection for `link`.
pub(super) fn establish(
    connector: Arc<BulkConnector>,
    link: &Arc<dyn ParentLink>,
) -> impl Future<Output = ()> + Send + 'static {
    let opening = link.open_signal();
    let link_ended = link.ended();
    let end = link.bulk().end;
    // The attempt must not keep the link alive after callers have dropped it.
    let link = Arc::downgrade(link);

    async move {
        let work = async {
            let Some(signal) = opening.await else { return };
            match end {
                End::Dialler => dial(&connector, &link, signal).await,
                End::Acceptor => await_dial(&connector, &link, signal).await,
            }
        };

        run(&connector, link_ended, work).await;
        finish_attempt(&link);
    }
}

/// Handles the peer's request for a bulk connection.
pub(crate) fn handle_signal<L: ParentLink + 'static>(link: &Arc<L>, signal: SignalStream) {
    // Dropping the stream declines the request.
    let Some(connector) = link.bulk().connector.clone() else { return };
    // If only one direction has stalled, the peer has seen no timeout.
    if link.bulk().state().has_stalled(Instant::now()) {
        return;
    }

    let link_ended = link.ended();
    let end = link.bulk().end;
    let is_first = link.bulk().join_attempt();
    let link: Weak<dyn ParentLink> = Arc::<L>::downgrade(link);
    let spawn = connector.spawn.clone();

    spawn.spawn(Box::pin(async move {
        let work = async {
            match end {
                End::Dialler if is_first => dial(&connector, &link, signal).await,
                // This end is dialling already. The peer takes the end of the stream for the end of the attempt.
                End::Dialler => {
                    if let Some(link) = link.upgrade() {
                        link.bulk().attempt_finished().await;
                    }
                }
                End::Acceptor => await_dial(&connector, &link, signal).await,
            }
        };

        run(&connector, link_ended, work).await;
        if is_first {
            finish_attempt(&link);
        }
    }));
}

/// Runs `work` until it completes, the handshake timeout expires or the link ends. The outcome is recorded in
/// the link's state.
async fn run(
    connector: &BulkConnector,
    link_ended: impl Future<Output = ()>,
    work: impl Future<Output = ()>,
) {
    tokio::select! {
        biased;
        () = link_ended => {}
        _ = timeout(connector.handshake_timeout, work) => {}
    }
}

fn finish_attempt(link: &Weak<dyn ParentLink>) {
    if let Some(link) = link.upgrade() {
        link.bulk().finish_attempt();
    }
}

/// Reads the name for a bulk connection, which the peer sends on the signal stream, and dials that
/// connection. The stream is closed when the dial succeeds or fails.
async fn dial(connector: &BulkConnector, link: &Weak<dyn ParentLink>, mut signal: SignalStream) {
    connector.dial(link, signal.receive_name()).await;
}

/// Sends the peer the random identifier for the bulk connection over the signal stream. Then waits until the
/// peer has dialled that connection or abandoned the attempt.
async fn await_dial(connector: &BulkConnector, link: &Weak<dyn ParentLink>, mut signal: SignalStream) {
    let Some(name) = link.upgrade().map(|link| connector.expect(&link)) else { return };
    if signal.send_name(&name).await.is_some() {
        signal.ended().await;
    }
}
