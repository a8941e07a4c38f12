//! Publishes a node's record in etcd under a lease, and renews the lease while the node runs.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::Etcd;
use super::error::RequestError;
use super::gateway::Gateway;
use super::record::Record;
use crate::http::Backoff;
use crate::{Announcement, Attempt, BoxFuture, DiscoverContext};

/// The number of lease renewals per TTL, so that two may fail before the lease expires.
const RENEWALS: u32 = 3;

/// Publishes a node's record in etcd until `withdrawn` completes.
pub(super) async fn announce(
    etcd: &Etcd,
    context: &DiscoverContext,
    announcement: &Announcement,
    withdrawn: BoxFuture<'_, ()>,
) -> Result<(), RequestError> {
    let cluster = context.cluster.as_ref().ok_or(RequestError::NoCluster)?;
    let record = Record::new(&cluster.id, announcement);
    let publication = Publication { etcd, context, key: record.key(&etcd.prefix), value: record.json() };
    let mut lease = None;
    tokio::select! {
        biased;
        () = withdrawn => {}
        error = publication.keep_published(&mut lease) => return Err(error),
    }
    if let Some(lease) = lease {
        publication.withdraw(lease).await;
    }
    Ok(())
}

struct Publication<'a> {
    etcd: &'a Etcd,
    context: &'a DiscoverContext,
    key: String,
    value: Vec<u8>,
}

impl Publication<'_> {
    /// Keeps this node's record published in etcd, and returns only on failure. Stores the ID of the current
    /// etcd lease in `lease`.
    async fn keep_published(&self, lease: &mut Option<i64>) -> RequestError {
        loop {
            let ttl = match self.publish(lease).await {
                Ok(ttl) => ttl,
                Err(error) => return error,
            };
            let Some(id) = *lease else { return RequestError::LeaseLost("no lease was granted".to_owned()) };
            if let Err(error) = self.renew_until_lost(id, ttl).await {
                return error;
            }
            warn!(key = %self.key, "this node's etcd lease was lost; publishing its record again");
        }
    }

    /// Writes the record under a new lease and returns the lease's TTL.
    async fn publish(&self, lease: &mut Option<i64>) -> Result<Duration, RequestError> {
        let gateway = Gateway::open(self.etcd, self.context)?;
        let granted = gateway.grant().await?;
        *lease = Some(granted.id);
        self.put(&gateway, granted.id).await?;
        info!(key = %self.key, "published this node's record in etcd");
        // etcd may grant a longer TTL than requested. Never wait longer than the configured TTL.
        Ok(Duration::from_secs(granted.ttl_s).clamp(Etcd::TTL_MIN, self.etcd.ttl))
    }

    async fn put(&self, gateway: &Gateway<'_>, lease: i64) -> Result<(), RequestError> {
        gateway.put(&self.key, &self.value, lease).await?;
        self.context.tried(|| Attempt {
            kind: "etcd",
            name: format!("write {}", self.key),
            outcome: Ok(vec![String::from_utf8_lossy(&self.value).into_owned()]),
        });
        Ok(())
    }

    /// Renews the lease periodically, and returns `Ok` when etcd reports that it no longer exists.
    async fn renew_until_lost(&self, lease: i64, ttl: Duration) -> Result<(), RequestError> {
        let interval = ttl / RENEWALS;
        let mut gateway = None;
        loop {
            sleep(interval).await;
            let mut last_error = None;
            match timeout(ttl - interval, self.renew(lease, interval, &mut gateway, &mut last_error)).await {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(_) => {
                    let reason =
                        last_error.map_or_else(|| "no response".to_owned(), |error| error.to_string());
                    return Err(RequestError::LeaseLost(reason));
                }
            }
        }
    }

    /// Renews the lease, retrying until etcd responds, and returns whether the lease still exists. `gateway`
    /// carries the connection over from the previous renewal, and `last_error` receives the most recent
    /// failure.
    async fn renew<'a>(
        &'a self,
        lease: i64,
        backoff_max: Duration,
        gateway: &mut Option<Gateway<'a>>,
        last_error: &mut Option<RequestError>,
    ) -> bool {
        let mut backoff = Backoff::default();
        loop {
            match self.renew_once(lease, gateway).await {
                Ok(exists) => return exists,
                Err(error) => {
                    *gateway = None;
                    debug!(key = %self.key, %error, "cannot renew the etcd lease; retrying");
                    *last_error = Some(error);
                }
            }
            sleep(backoff.next_delay(self.context.entropy.as_ref(), None).min(backoff_max)).await;
        }
    }

    async fn renew_once<'a>(
        &'a self,
        lease: i64,
        gateway: &mut Option<Gateway<'a>>,
    ) -> Result<bool, RequestError> {
        let gateway = match gateway {
            Some(gateway) => gateway,
            None => gateway.insert(Gateway::open(self.etcd, self.context)?),
        };
        if gateway.renew(lease).await?.ttl_s == 0 {
            return Ok(false);
        }
        // A live lease does not prove that the key exists: an operator may have deleted it or restored etcd
        // from a backup.
        if !gateway.exists(&self.key).await? {
            self.put(gateway, lease).await?;
        }
        Ok(true)
    }

    /// Removes the record by revoking its lease. If that fails, the lease expires by itself.
    async fn withdraw(&self, lease: i64) {
        let revoked = match Gateway::open(self.etcd, self.context) {
            Ok(gateway) => gateway.revoke(lease).await,
            Err(error) => Err(error),
        };
        match revoked {
            // A 404 means that the lease is already gone.
            Ok(()) | Err(RequestError::Refused { status: 404, .. }) => {
                info!(key = %self.key, "removed this node's record from etcd")
            }
            Err(error) => {
                warn!(key = %self.key, %error, ttl_s = self.etcd.ttl.as_secs(), "cannot remove this node's record from etcd; it will expire after its TTL");
            }
        }
    }
}
