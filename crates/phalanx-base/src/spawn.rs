//! The [`Spawn`] trait, through which all async and blocking work is started.

use std::future::Future;
use std::pin::Pin;

/// A boxed future that runs in the background once it is spawned.
pub type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Statistics about the threads that run application code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Threads {
    /// The number of times that another thread took over the framework's work because application code
    /// blocked the framework's thread.
    pub reliefs: u64,
    /// The number of spare threads that are in use because application code blocks the others.
    pub spare: u64,
    /// The number of application work items that are waiting for a thread.
    pub waiting: u64,
}

/// Spawns background work. Framework and application work run on different threads, so a blocking handler
/// cannot delay heartbeats. A simulator runs both on one thread.
pub trait Spawn: Send + Sync + 'static {
    /// Spawns framework work, which must never block.
    fn spawn(&self, work: Work);
    /// Spawns framework work that moves bulk data. Uses a dedicated thread if there is one, so that the work
    /// does not delay heartbeats and other small messages.
    fn spawn_bulk(&self, work: Work) {
        self.spawn(work);
    }
    /// Spawns framework work that routes topic messages. Uses a dedicated thread if there is one, so that a
    /// message passes through all routing stages without waiting for another thread.
    fn spawn_topics(&self, work: Work) {
        self.spawn(work);
    }
    /// Spawns application work on the application's threads.
    fn spawn_user(&self, work: Work);
    /// Spawns application work that may block for a long time.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// Spawns framework work that blocks briefly, such as a disk write. The work must never wait behind
    /// blocked application code, because control nodes depend on it to keep up with the cluster.
    fn spawn_brief(&self, work: Box<dyn FnOnce() + Send>) {
        self.spawn_blocking(work);
    }
    /// Returns statistics about the threads that run application code, or zeros if none are collected.
    fn threads(&self) -> Threads {
        Threads::default()
    }
}
