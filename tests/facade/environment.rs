//! Custom implementations of a node's other dependencies: DNS, discovery, storage, threads, entropy, clock,
//! load meter and observer.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use phalanx::seams::{
    Announcement, BoxFuture, Candidate, Candidates, Discover, DiscoverContext, DiscoverError, DnsName,
    Entropy, IpAnswers, Meter, Metrics, NaptrRecord, Observation, Observer, RecordName, Refresh,
    ResolveError, Resolver, Spawn, SrvRecord, Store, StoreError, WallClock, Work,
};
use phalanx::{Boot, SystemEntropy, SystemWallClock, TokioSpawn};

/// A [`Resolver`] that resolves only `here.test`.
pub struct FixedResolver;

impl Resolver for FixedResolver {
    fn resolve<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            match name.as_ref() {
                "here.test" => Ok(vec![IpAddr::from([127, 0, 0, 1])]),
                _ => Err(ResolveError::NotFound { name: name.clone() }),
            }
        })
    }

    fn addresses<'a>(&'a self, name: &'a DnsName) -> BoxFuture<'a, IpAnswers> {
        Box::pin(async move { IpAnswers::split(self.resolve(name).await) })
    }

    fn srv<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<SrvRecord>, ResolveError>> {
        Box::pin(async move { Err(ResolveError::NoRecords { kind: "SRV", owner: owner.clone() }) })
    }

    fn naptr<'a>(&'a self, owner: &'a RecordName) -> BoxFuture<'a, Result<Vec<NaptrRecord>, ResolveError>> {
        Box::pin(async move { Err(ResolveError::NoRecords { kind: "NAPTR", owner: owner.clone() }) })
    }
}

/// A discovery strategy that finds the control node on the host that [`FixedResolver`] resolves.
pub struct Peers(
    /// The control node's port.
    pub u16,
);

impl Discover for Peers {
    async fn find(&self, context: &DiscoverContext) -> Result<Candidates, DiscoverError> {
        let name = DnsName::new("here.test").map_err(DiscoverError::other)?;
        let ips = context.resolver.resolve(&name).await.map_err(DiscoverError::other)?;
        let candidate = |ip| {
            let socket = SocketAddr::new(ip, self.0);
            Candidate { address: socket.into(), socket }
        };
        Ok(ips.into_iter().map(candidate).collect())
    }

    async fn announce(
        &self,
        _: &DiscoverContext,
        _: &Announcement,
        withdrawn: BoxFuture<'_, ()>,
    ) -> Result<(), DiscoverError> {
        withdrawn.await;
        Ok(())
    }

    fn refresh(&self) -> Refresh {
        Refresh::default()
    }
}

/// A [`Store`] that keeps its values in memory.
#[derive(Default)]
pub struct MapStore(Mutex<BTreeMap<String, Vec<u8>>>);

impl Store for MapStore {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.0.lock().map_err(|error| StoreError(error.to_string().into()))?.get(name).cloned())
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), value.to_vec());
        Ok(())
    }
}

/// A [`Spawn`] implementation that delegates to the default one.
pub struct Threads(
    /// The default spawner.
    pub TokioSpawn,
);

impl Spawn for Threads {
    fn spawn(&self, work: Work) {
        self.0.spawn(work);
    }

    fn spawn_user(&self, work: Work) {
        self.0.spawn_user(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.spawn_blocking(work);
    }
}

/// An [`Entropy`] source that delegates to the system's.
pub struct Random(
    /// The system's entropy source.
    pub SystemEntropy,
);

impl Entropy for Random {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }
}

/// A [`WallClock`] that is an hour ahead of the system's.
pub struct Clock;

impl WallClock for Clock {
    fn unix_ms(&self) -> u64 {
        SystemWallClock.unix_ms() + 3_600_000
    }
}

/// A [`Meter`] that always reports 50 % CPU use.
pub struct Load;

impl Meter for Load {
    fn measure(&self) -> Metrics {
        Metrics { cpu: Some(0.5), ..Metrics::default() }
    }
}

/// An [`Observer`] that records each control node that is granted ownership of a worker.
#[derive(Clone, Default)]
pub struct OwnerLog(Arc<Mutex<Vec<Boot>>>);

impl OwnerLog {
    /// Returns the recorded owners, oldest first.
    #[must_use]
    pub fn owners(&self) -> Vec<Boot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Observer for OwnerLog {
    fn observe(&self, observation: Observation<'_>) {
        if let Observation::Granted { control, .. } = observation {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(control.clone());
        }
    }
}
