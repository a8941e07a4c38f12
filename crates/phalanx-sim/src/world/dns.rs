//! Simulated DNS. Every node has a name, and a fault can make a machine's lookups fail.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use phalanx_base::DnsName;
use phalanx_discovery::{BoxFuture, ResolveError, Resolver};

/// Time that a lookup takes to fail while the name servers are down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The IP address of each DNS name.
pub(crate) type Names = Arc<BTreeMap<String, IpAddr>>;

/// The DNS resolver of one machine.
pub(crate) struct SimResolver {
    names: Names,
    fails: AtomicBool,
}

impl SimResolver {
    pub(crate) fn new(names: Names) -> Self {
        Self { names, fails: AtomicBool::new(false) }
    }

    pub(crate) fn set_failing(&self, fails: bool) {
        self.fails.store(fails, Ordering::Relaxed);
    }
}

impl Resolver for SimResolver {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            if self.fails.load(Ordering::Relaxed) {
                tokio::time::sleep(LOOKUP_TIMEOUT).await;
                let reason = "the name servers did not respond".to_owned();
                return Err(ResolveError::Failed { name: name.clone(), reason });
            }
            match self.names.get(&name.to_string()) {
                Some(ip) => Ok(vec![*ip]),
                None => Err(ResolveError::NotFound { name: name.clone() }),
            }
        })
    }
}
