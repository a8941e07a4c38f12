//! The environment: all of a node's external dependencies, in one replaceable value.
//!
//! A node reads only tokio's clock and this wall clock, and draws random numbers only from this entropy
//! source. It opens sockets and files, resolves names and spawns tasks only through the other fields. So a
//! simulator needs to replace only these.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use phalanx_base::{Entropy, Spawn};
use phalanx_discovery::Resolver;
use phalanx_jobs::{NoObserver, Observer};
use phalanx_transport::{Network, Seams, SystemEntropy, TlsProvider, TokioNetwork};

use super::meter::{Meter, SystemMeter, number_variable};
use super::spawn::TokioSpawn;
use super::store::{MemoryStore, Store};

/// A source of wall-clock time.
pub trait WallClock: Send + Sync + 'static {
    /// Returns the current time in milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;
}

/// The operating system's wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemWallClock;

impl WallClock for SystemWallClock {
    #[allow(clippy::disallowed_methods, reason = "this is the one place that may read the system clock")]
    fn unix_ms(&self) -> u64 {
        // A time before 1970 counts as 1970. Generations still increase, because the last one is stored.
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
    }
}

/// A node's external dependencies, which applications and simulators can replace. Cheap to clone.
/// Pass it to the `environment` method of `ControlBuilder` or `WorkerBuilder`.
///
/// # Examples
///
/// ```
/// # use phalanx_node_core::{Environment, FileStore};
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// // Persist the node's state across restarts. The default store is in memory.
/// let store = FileStore::open("/var/lib/shop/control.store")?;
/// let environment = Environment::real()?.with_store(store);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Environment {
    /// The network on which the node opens sockets.
    pub network: Arc<dyn Network>,
    /// The source of wall-clock time.
    pub wall_clock: Arc<dyn WallClock>,
    /// The source of random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// The cryptography provider for TLS.
    pub tls: TlsProvider,
    /// The resolver of host names.
    pub resolver: Arc<dyn Resolver>,
    /// The store for state that must survive a restart.
    pub store: Arc<dyn Store>,
    /// The executor on which the node spawns its tasks.
    pub spawn: Arc<dyn Spawn>,
    /// The number of cores over which the framework spreads its work.
    pub cores: NonZeroUsize,
    /// An observer of the decisions that workers make, such as a simulation's checker.
    pub observer: Arc<dyn Observer>,
    /// The meter of the machine's resource usage, or `None` to report no usage.
    pub meter: Option<Arc<dyn Meter>>,
}

phalanx_base::opaque_debug!(Environment);

impl Environment {
    /// Returns the production environment. The framework runs on its own thread, and application code on
    /// others: see [`TokioSpawn`].
    ///
    /// The store is in memory, so a restarted node remembers neither its last generation nor its peers. If
    /// the clock can go back, as on a machine without a clock battery, use a [`FileStore`](crate::FileStore)
    /// so that each run of the node is recognized as later than the previous one.
    ///
    /// # Errors
    /// Returns an error if the threads cannot be started.
    pub fn real() -> std::io::Result<Self> {
        Ok(Self::real_on(Arc::new(TokioSpawn::new()?)))
    }

    /// Returns the production environment with another executor.
    pub(crate) fn real_on(spawn: Arc<dyn Spawn>) -> Self {
        Self {
            network: Arc::new(TokioNetwork),
            wall_clock: Arc::new(SystemWallClock),
            entropy: Arc::new(SystemEntropy::new()),
            tls: TlsProvider::ring(),
            #[cfg(feature = "dns")]
            resolver: Arc::new(phalanx_discovery::SystemResolver::new()),
            #[cfg(not(feature = "dns"))]
            resolver: Arc::new(phalanx_discovery::HostResolver::new()),
            store: Arc::new(MemoryStore::default()),
            spawn,
            cores: Self::detect_cores(),
            observer: Arc::new(NoObserver),
            meter: Some(Arc::new(SystemMeter::new())),
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn ticket_dialler(&self) -> Option<phalanx_transport::TicketDialler> {
        phalanx_transport::TicketDialler::new(&self.seams())
    }

    /// Returns the number of cores that the process may use. Slurm does not always enforce its allocation.
    #[doc(hidden)]
    #[must_use]
    pub fn detect_cores() -> NonZeroUsize {
        let usable = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        usable.min(number_variable("SLURM_CPUS_ON_NODE").unwrap_or(usable))
    }

    /// Returns the dependencies that a transport endpoint needs.
    pub(crate) fn seams(&self) -> Seams<'_> {
        Seams {
            network: self.network.as_ref(),
            entropy: self.entropy.clone(),
            tls: self.tls.clone(),
            spawn: self.spawn.clone(),
        }
    }

    /// Replaces the meter of resource usage.
    #[must_use]
    pub fn with_meter(mut self, meter: impl Meter) -> Self {
        self.meter = Some(Arc::new(meter));
        self
    }

    /// Replaces the store of persistent state.
    #[must_use]
    pub fn with_store(mut self, store: impl Store) -> Self {
        self.store = Arc::new(store);
        self
    }
}
