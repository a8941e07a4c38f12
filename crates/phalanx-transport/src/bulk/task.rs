//! The task that serves one bulk connection. It queues the streams that the peer opens, and closes the
//! connection when it is idle or its link closes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use phalanx_base::Lane;
use tokio::time::sleep;

use super::ParentLink;
use super::link::IDLE_MAX;
use crate::close::CloseReason;
use crate::mux::carrier::MuxCarrier;
use crate::traffic::StreamKind;

/// The extra time for which an idle bulk connection stays open after [`IDLE_MAX`] has passed. It is long
/// enough for any stream that was opened earlier to reach the peer.
const CLOSE_GRACE: Duration = Duration::from_secs(5);

/// A guard that closes a bulk connection and detaches it from its link when dropped, even if the runtime
/// shuts down first.
struct DetachGuard {
    link: Weak<dyn ParentLink>,
    mux: Arc<MuxCarrier>,
}

impl Drop for DetachGuard {
    fn drop(&mut self) {
        self.mux.close(CloseReason::Dropped);
        if let Some(link) = self.link.upgrade() {
            link.bulk().detach(&self.mux);
        }
    }
}

/// Returns a future that serves the bulk connection `mux` until it or its link closes.
pub(super) fn serve(
    link: &Arc<dyn ParentLink>,
    mux: Arc<MuxCarrier>,
) -> impl Future<Output = ()> + Send + 'static {
    let mut link_ended = link.ended();
    let guard = DetachGuard { link: Arc::downgrade(link), mux };

    async move {
        let DetachGuard { link, mux } = &guard;
        let idle_max = IDLE_MAX + CLOSE_GRACE;

        loop {
            let idle_for = mux.idle_since().map_or(Duration::ZERO, |since| since.elapsed());
            tokio::select! {
                biased;
                arrived = mux.next_incoming() => match arrived {
                    Ok((StreamKind::Lane(Lane::Bulk), halves)) => {
                        let Some(link) = link.upgrade() else { return };
                        link.bulk().push_arrival(halves);
                    }
                    Ok((kind, _)) => {
                        tracing::warn!(?kind, "the peer opened a non-bulk stream on a bulk connection");
                        return mux.close(CloseReason::Violation);
                    }
                    Err(_lost) => {
                        // A lost bulk connection can be the first sign that the peer's process has died. Ping
                        // the peer: if it is dead, its host answers a QUIC link with ICMP port unreachable
                        // (see `evidence`).
                        if let Some(link) = link.upgrade() {
                            link.ping();
                        }
                        return;
                    }
                },
                () = &mut link_ended => break,
                () = sleep(idle_max.saturating_sub(idle_for)) => {
                    if mux.idle_since().is_some_and(|since| since.elapsed() >= idle_max) {
                        return;
                    }
                }
            }
        }

        // Streams that the peer sent before it closed the link have arrived and can still be accepted.
        while let Some(Ok((StreamKind::Lane(Lane::Bulk), halves))) = mux.next_incoming().now_or_never() {
            let Some(link) = link.upgrade() else { return };
            link.bulk().push_arrival(halves);
        }
    }
}
