//! A resolver that uses the C library, like other programs on the machine. It supports address lookups only.

use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use phalanx_base::DnsName;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::{BoxFuture, NaptrRecord, RecordName, ResolveError, Resolver, SrvRecord};

/// The timeout for one name lookup. The C library itself may take 30 s and cannot be interrupted.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(10);

/// The maximum number of concurrent lookups, each of which has its own thread.
const LOOKUPS_MAX: usize = 8;

/// A resolver that calls `getaddrinfo`, and so uses the hosts file, name servers and any other source
/// configured on this machine. It needs no extra crates, but cannot query SRV or NAPTR records. For those,
/// use `SystemResolver` from the `hickory` feature.
#[derive(Debug, Clone)]
pub struct HostResolver {
    permits: Arc<Semaphore>,
}

impl Default for HostResolver {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(LOOKUPS_MAX)) }
    }
}

impl HostResolver {
    /// Creates a resolver that uses the C library.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Calls `getaddrinfo` on a new thread. The thread holds its permit until the call returns, so slow name
    /// servers cannot cause an unbounded number of threads.
    async fn lookup(&self, name: &DnsName) -> Result<Vec<IpAddr>, String> {
        let permit = self.permits.clone().acquire_owned().await.map_err(|error| error.to_string())?;
        let (sender, receiver) = oneshot::channel();
        let host = name.as_str().to_owned();
        let lookup = move || {
            let found = (host.as_str(), 0).to_socket_addrs();
            // The caller may have stopped waiting.
            let _ = sender.send(found.map(|found| found.map(|socket| socket.ip()).collect()));
            drop(permit);
        };
        thread::Builder::new()
            .name("phalanx-names".to_owned())
            .spawn(lookup)
            .map_err(|error| error.to_string())?;
        let found = receiver.await.map_err(|_| "the lookup thread exited without a result".to_owned())?;
        found.map_err(|error| error.to_string())
    }
}

impl Resolver for HostResolver {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            let found = timeout(LOOKUP_TIME_MAX, self.lookup(name)).await;
            match found.unwrap_or_else(|_| Err("getaddrinfo timed out".to_owned())) {
                Ok(ips) if ips.is_empty() => Err(ResolveError::NotFound { name: name.clone() }),
                Ok(mut ips) => {
                    ips.dedup();
                    Ok(ips)
                }
                // The standard library does not reveal whether `getaddrinfo` failed or got a negative answer.
                Err(reason) => Err(ResolveError::Failed { name: name.clone(), reason }),
            }
        })
    }

    fn srv<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<SrvRecord>, ResolveError>> {
        Box::pin(async move { Err(unsupported_query_error("SRV", owner)) })
    }

    fn naptr<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<NaptrRecord>, ResolveError>> {
        Box::pin(async move { Err(unsupported_query_error("NAPTR", owner)) })
    }
}

fn unsupported_query_error(kind: &'static str, owner: &RecordName) -> ResolveError {
    let reason =
        "this build cannot query DNS records other than addresses (enable the feature `dns` of phalanx)"
            .to_owned();
    ResolveError::NoAnswer { kind, owner: owner.clone(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn localhost_resolves_and_record_queries_name_the_missing_feature() {
        let resolver = HostResolver::new();
        let found = resolver.resolve(&DnsName::new("localhost").unwrap()).await.unwrap();
        assert!(!found.is_empty() && found.iter().all(IpAddr::is_loopback), "{found:?}");
        let owner = RecordName::new("_phx._udp.a.test").unwrap();
        let refused = resolver.srv(&owner).await.unwrap_err();
        assert!(!refused.is_no() && refused.to_string().contains("feature `dns`"), "{refused}");
        assert!(resolver.naptr(&owner).await.is_err());
        // The lookup thread releases its permit shortly after it sends the result.
        let all = u32::try_from(LOOKUPS_MAX).unwrap();
        assert!(resolver.permits.acquire_many(all).await.is_ok());
    }
}
