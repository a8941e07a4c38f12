//! A lock with a fencing token, which needs no synchronized clocks.
//!
//! The holder keeps rewriting a renewal key. A waiter takes the lock once it has seen one revision of that key for a
//! whole lease, by its own monotonic clock. The holder gives up earlier, counted from when it sent that write.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::error::StateError;
use crate::handle::Consensus;
use crate::transaction::{Condition, Transaction, qualified, unqualified};

/// The prefix of the application's locks. It lies among the claims.
const LOCKS: &str = "claim/app/";

/// How long a waiter sees no renewal before it takes the lock.
const LEASE: Duration = Duration::from_secs(10);

/// How long the holder relies on a renewal. The difference from the lease allows for clock drift.
const HOLD: Duration = Duration::from_secs(9);

/// The interval of renewals. It leaves time for an election.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before a failed renewal is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A lock with one holder. Dropping it releases the lock in the background.
///
/// The node renews the lock while it has a quorum. Otherwise the lock is [lost](Self::lost) within nine seconds, and
/// another node can take it after ten. A holder that was paused may not have noticed that yet. So guard its
/// transactions with [`Transaction::if_locked`], and pass the [token](Self::token) to other systems.
///
/// A takeover, a recovery or a merge ends all locks at once. In single-voter mode, each side of a network partition
/// can grant the same lock.
pub struct Lock {
    key: String,
    token: u64,
    /// Dropped to release the lock.
    _hold: oneshot::Sender<()>,
    /// Closes when the lock is lost or released.
    ended: watch::Receiver<()>,
}

/// Returns the name of the lock with the given key.
pub(crate) fn name_of(key: &str) -> String {
    unqualified(LOCKS, key).unwrap_or_else(|| key.to_owned())
}

impl Lock {
    pub(crate) async fn acquire(consensus: &Consensus, name: &str) -> Result<Self, StateError> {
        let key = qualified(LOCKS, name);
        let holder = Holder { consensus: consensus.clone(), renewal: format!("{key}\0renewal"), key };
        let (reply, acquired) = oneshot::channel();
        consensus.spawn(holder.run(reply));
        acquired.await.unwrap_or(Err(StateError::Stopped))
    }

    /// Returns the fencing token, which is greater than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Waits until the lock is lost. Cancellation safe.
    pub async fn lost(&self) {
        // Nothing is ever sent, so this returns when the sender is dropped.
        let _ = self.ended.clone().changed().await;
    }

    /// Releases the lock, and waits until that is committed or has failed. After a failure, the lock expires.
    pub async fn release(self) {
        let mut ended = self.ended.clone();
        drop(self);
        let _ = ended.changed().await;
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("name", &name_of(&self.key)).field("token", &self.token).finish()
    }
}

impl Transaction {
    /// Requires that `lock` is still held.
    pub fn if_locked(mut self, lock: &Lock) -> Self {
        self.locks.push(Condition { key: lock.key.clone(), revision: Some(lock.token) });
        self
    }
}

/// The task that acquires, renews and releases one lock.
struct Holder {
    consensus: Consensus,
    /// The key whose revision is the token.
    key: String,
    renewal: String,
}

impl Holder {
    async fn run(self, mut reply: oneshot::Sender<Result<Lock, StateError>>) {
        let (token, sent_at) = loop {
            let free = tokio::select! {
                biased;
                () = reply.closed() => return,
                free = self.wait_until_free() => free,
            };
            let sent_at = Instant::now();
            match async { self.consensus.commit(self.take(free?)).await }.await {
                Ok(token) if Instant::now() < sent_at + HOLD => break (token, sent_at),
                Ok(_) | Err(StateError::ConditionFailed { .. }) => {}
                Err(error) => return drop(reply.send(Err(error))),
            }
        };
        let ((hold, released), (has_ended, ended)) = (oneshot::channel(), watch::channel(()));
        // If the caller has stopped waiting, this drops the lock, which releases it.
        let _ = reply.send(Ok(Lock { key: self.key.clone(), token, _hold: hold, ended }));
        tokio::select! {
            biased;
            _ = released => {}
            () = self.wait_until_taken(token) => return,
            () = self.renew(token, sent_at) => drop(has_ended),
        }
        let release =
            Transaction::new().if_revision(&self.key, token).delete(&self.key).delete(&self.renewal);
        // After an error, the lock expires.
        let _ = self.consensus.commit(release).await;
    }

    /// Waits until the lock is released or has expired. Returns the revision of the expired renewal.
    async fn wait_until_free(&self) -> Result<Option<u64>, StateError> {
        let (mut changes, mut seen) = (self.consensus.changes(), None);
        loop {
            self.consensus.catch_up().await?;
            let Some(renewal) = self.consensus.local_entry(self.renewal.clone()).await? else {
                return Ok(None);
            };
            let (revision, since) = seen
                .filter(|(revision, _)| *revision == renewal.revision)
                .unwrap_or((renewal.revision, Instant::now()));
            seen = Some((revision, since));
            match timeout_at(since + LEASE, self.consensus.wait_for_change(&mut changes, &self.renewal)).await
            {
                Ok(changed) => changed?,
                Err(_) => return Ok(Some(revision)),
            }
        }
    }

    fn take(&self, renewal: Option<u64>) -> Transaction {
        let mut transaction =
            Transaction::new().put(&self.key, Bytes::new()).put(&self.renewal, Bytes::new());
        transaction.conditions.push(Condition { key: self.renewal.clone(), revision: renewal });
        transaction
    }

    /// Renews the lock until that fails for too long.
    async fn renew(&self, token: u64, mut renewed_at: Instant) {
        loop {
            sleep_until(renewed_at + RENEW_INTERVAL).await;
            let sent_at = Instant::now();
            let renewal = Transaction::new().if_revision(&self.key, token).put(&self.renewal, Bytes::new());
            match timeout_at(renewed_at + HOLD, self.consensus.commit(renewal)).await {
                Ok(Ok(_)) => renewed_at = sent_at,
                Ok(Err(StateError::ConditionFailed { .. })) | Err(_) => return,
                Ok(Err(_)) if Instant::now() + RETRY_DELAY >= renewed_at + HOLD => return,
                Ok(Err(_)) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Waits until the local replica shows that the lock has ended, as after a recovery.
    async fn wait_until_taken(&self, token: u64) {
        let mut changes = self.consensus.changes();
        while self.consensus.wait_for_change(&mut changes, &self.key).await.is_ok() {
            let has_token = self.consensus.local_status().revision >= token;
            let entry = self.consensus.local_entry(self.key.clone()).await;
            if has_token && entry.is_ok_and(|entry| entry.is_none_or(|entry| entry.revision != token)) {
                return;
            }
        }
    }
}
