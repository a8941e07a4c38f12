//! Exclusive claims on copies: a later call that sends the same content to the same destination takes over
//! from an earlier one.
//!
//! The earlier call is usually a previous attempt whose connection was lost, although the worker has not
//! noticed that yet.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use phalanx_base::sorted::SortedMap;
use tokio::sync::watch;
use tokio::time::timeout;

use super::error::FilesError;

/// How long to wait for an earlier call to release its exclusive claim on a file copy. This is the longest
/// that one write to a slow disk takes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// The exclusive claims that running file transfers hold on their copies, keyed by name. Each transfer holds
/// at most one.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<SortedMap<String, watch::Sender<bool>>>);

/// A transfer's exclusive right to perform one file copy. The claim is released once this value and all
/// futures returned by its `superseded` method have been dropped.
#[derive(Debug)]
pub(super) struct Claim(watch::Receiver<bool>);

impl Claims {
    /// Claims `name`, asking the previous holder to release it and waiting until it has. Dropping the future
    /// claims nothing.
    ///
    /// # Errors
    ///
    /// [`FilesError::InUse`] if the previous holder does not release its claim in time.
    pub(super) async fn claim(&self, name: &str) -> Result<Claim, FilesError> {
        loop {
            let before = match self.try_claim(name) {
                Ok(claim) => return Ok(claim),
                Err(before) => before,
            };
            before.send_replace(true);
            timeout(RELEASE_TIMEOUT, before.closed()).await.map_err(|_| FilesError::InUse)?;
        }
    }

    fn try_claim(&self, name: &str) -> Result<Claim, watch::Sender<bool>> {
        let mut claimed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        claimed.retain(|_, claim| !claim.is_closed());
        if let Some(before) = claimed.get(name) {
            return Err(before.clone());
        }
        let (sender, receiver) = watch::channel(false);
        claimed.insert(name.to_owned(), sender);
        Ok(Claim(receiver))
    }
}

impl Claim {
    /// Resolves when a later call wants to take over the copy that this claim reserves.
    pub(super) fn superseded(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut superseded = self.0.clone();
        async move {
            if superseded.wait_for(|superseded| *superseded).await.is_err() {
                std::future::pending().await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<T>(future: &mut (impl Future<Output = T> + Unpin)) -> Poll<T> {
        pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[tokio::test]
    async fn later_claim_waits_for_release() {
        let claims = Claims::default();
        let first = claims.claim("a").await.unwrap();
        let other = claims.claim("b").await.unwrap();
        let (mut wanted, mut unwanted) = (Box::pin(first.superseded()), Box::pin(other.superseded()));
        assert!(poll(&mut wanted).is_pending());
        let mut second = Box::pin(claims.claim("a"));
        assert!(poll(&mut second).is_pending());
        assert!(poll(&mut wanted).is_ready() && poll(&mut unwanted).is_pending());
        assert!(poll(&mut second).is_pending());
        drop(first);
        let second = second.await.unwrap();
        assert!(poll(&mut Box::pin(second.superseded())).is_pending(), "the new claim is not superseded");
    }
}
