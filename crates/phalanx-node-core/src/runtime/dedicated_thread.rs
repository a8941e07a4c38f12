//! A dedicated thread with its own runtime, for one component of the framework.

use std::io;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A thread with its own single-threaded runtime. The thread and its tasks end soon after this is dropped.
pub(crate) struct DedicatedThread {
    runtime: Handle,
    /// Dropping this sender stops the thread.
    _alive: oneshot::Sender<()>,
}

impl DedicatedThread {
    /// Starts a thread with this name, which calls `first` before it runs any task.
    pub(crate) fn start(name: &str, first: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (alive, dropped) = oneshot::channel();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            first();
            // The sender is never used, only dropped.
            let _ = runtime.block_on(dropped);
        })?;
        Ok(Self { runtime: handle, _alive: alive })
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }
}
