//! Endpoint shutdown: sends the close reason to peers and releases the port.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::Endpoint;
use crate::close::CloseReason;

/// How long [`Endpoint::wait_idle`] waits for peers to receive the close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

impl Endpoint {
    /// Closes all links and handshakes immediately, and stops accepting and dialling. A second call has no
    /// effect.
    pub fn close(&self, reason: CloseReason) {
        let reason = self.0.authenticator.endpoint_closed.get_or_init(|| reason);
        let (code, detail) = reason.encode();
        self.0.quinn.close(code.into(), detail);
        if let Some(tcp) = &self.0.tcp {
            tcp.stop();
            tcp.links.carriers().iter().for_each(|carrier| carrier.close(reason.clone()));
        }
        self.0.is_closed.store(true, Ordering::Release);
    }

    /// Waits up to `limit` until every peer has received the data sent to it, then closes the endpoint like
    /// [`close`](Self::close). Returns whether all peers received their data. See
    /// [`Link::close_flushed`](crate::Link::close_flushed) for which data is covered. New dials fail from the
    /// start of the call.
    ///
    /// If the call is cancelled, the links are closed but the endpoint is not. Call [`close`](Self::close) to
    /// finish.
    pub async fn close_flushed(&self, reason: CloseReason, limit: Duration) -> bool {
        let reason = self.0.authenticator.endpoint_closed.get_or_init(|| reason).clone();
        let carriers = self.0.authenticator.evidence.carriers();
        let open = carriers.iter().filter(|carrier| carrier.close_reason().is_none());
        let flushed = join_all(open.map(|carrier| carrier.close_flushed(reason.clone(), limit)));
        let over_tcp = self.0.tcp.as_ref().map(|tcp| tcp.links.carriers()).unwrap_or_default();
        let open = over_tcp.iter().filter(|carrier| carrier.close_reason().is_none());
        let flushed_tcp = join_all(open.map(|carrier| carrier.close_flushed(reason.clone(), limit)));
        let (flushed, flushed_tcp) = tokio::join!(flushed, flushed_tcp);
        self.close(reason);
        flushed.into_iter().chain(flushed_tcp).all(|flushed| flushed)
    }

    /// Waits up to three seconds until every peer has been notified that its link is closed. Call this after
    /// [`close`](Self::close) and before the process exits. The port is then released, even if the endpoint
    /// or one of its links is still held. If called before a close, waits until no link remains and does not
    /// release the port.
    ///
    /// Cancellation safe.
    pub async fn wait_idle(&self) {
        let idle = async {
            self.0.quinn.wait_idle().await;
            if let Some(tcp) = &self.0.tcp {
                tcp.links.wait_idle().await;
            }
        };
        if !self.0.is_closed.load(Ordering::Acquire) {
            return idle.await;
        }
        // Without the timeout, unauthenticated peers that dialled and then stalled would delay this.
        let _ = timeout(CLOSE_TIMEOUT, idle).await;
        self.0.adapter.release();
    }
}
