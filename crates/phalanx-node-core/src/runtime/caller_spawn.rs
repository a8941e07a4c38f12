//! Runs an operator's link on the application's runtime, which saves each call two changes of thread.

use phalanx_base::{Spawn, Work};
use tokio::runtime::Handle;

use super::bulk_thread::LazyBulkThread;

/// A [`Spawn`] that starts no thread, except one for transfers.
pub(crate) struct CallerSpawn {
    runtime: Handle,
    bulk: LazyBulkThread,
}

impl CallerSpawn {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self { runtime, bulk: LazyBulkThread::default() }
    }
}

impl Spawn for CallerSpawn {
    fn spawn(&self, work: Work) {
        self.runtime.spawn(work);
    }

    fn spawn_bulk(&self, work: Work) {
        match self.bulk.get() {
            Some(bulk) => bulk.spawn(work),
            None => self.spawn(work),
        }
    }

    fn spawn_user(&self, work: Work) {
        self.spawn(work);
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.runtime.spawn_blocking(work);
    }
}
