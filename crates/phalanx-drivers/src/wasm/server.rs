//! The worker-side handler of the WebAssembly driver.

use std::sync::Arc;

use phalanx_jobs::{JobHandler, RequestContext, TaskContext};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::class::{Wasm, WasmOutput, WasmReply, WasmRequest, WasmWork};
use super::error::WasmError;
use super::policy::{WasmPolicy, WasmPolicyError};
use super::runtime::WasmRuntime;
use super::store::Store;
use super::{invoke, push};
use crate::explain::explained;

/// The worker-side handler for WebAssembly modules, which allows only what its policy permits. Register it
/// with `.job::<Wasm>(WasmHost::open(…)?)`. Any caller that may send requests to the worker can call
/// functions and switch or remove versions. The policy's signing keys determine which code can run at all.
#[derive(Debug)]
pub struct WasmHost {
    policy: WasmPolicy,
    machine: Arc<WasmRuntime>,
    store: Arc<Store>,
    pushes: Arc<Semaphore>,
    compiles: Arc<Semaphore>,
    calls: Arc<Semaphore>,
    tasks: Arc<Semaphore>,
}

impl WasmHost {
    /// Creates a host that enforces `policy`, starts the thread that times guests, and compiles the stored
    /// modules. Blocks until they are compiled. A module that is corrupt or no longer allowed is skipped with
    /// a logged warning and stays on disk.
    ///
    /// # Errors
    ///
    /// Returns a [`WasmPolicyError`] if the policy is invalid or its directory cannot be used.
    pub fn open(policy: WasmPolicy) -> Result<Self, WasmPolicyError> {
        policy.check()?;
        let limits = policy.limits;
        let machine = WasmRuntime::new(limits, &policy.grants)?;
        let store = Arc::new(Store::open(&policy, &machine)?);
        let permits = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        Ok(Self {
            policy,
            machine,
            store,
            pushes: permits(limits.pushes_max),
            compiles: permits(1),
            calls: permits(limits.calls_max),
            tasks: permits(limits.tasks_max),
        })
    }

    pub(super) fn policy(&self) -> &WasmPolicy {
        &self.policy
    }

    pub(super) fn machine(&self) -> &Arc<WasmRuntime> {
        &self.machine
    }

    pub(super) fn store(&self) -> &Arc<Store> {
        &self.store
    }

    pub(super) fn compiles(&self) -> Arc<Semaphore> {
        self.compiles.clone()
    }

    /// Applies a change to the store on a blocking thread, because it may wait for the disk.
    async fn change<T: Send + 'static>(
        &self,
        cx: &RequestContext,
        change: impl FnOnce(&Store) -> Result<T, WasmError> + Send + 'static,
    ) -> Result<T, WasmError> {
        let store = self.store.clone();
        cx.blocking(move || change(&store)).await.unwrap_or(Err(WasmError::Panicked))
    }
}

impl WasmHost {
    async fn work(&self, cx: &TaskContext<Wasm>, work: WasmWork) -> Result<WasmOutput, WasmError> {
        let limits = self.policy.limits;
        match work {
            WasmWork::Push(announced) => {
                let _permit = permit(&self.pushes, limits.pushes_max)?;
                push::push(self, cx, announced).await.map(WasmOutput::Pushed)
            }
            WasmWork::Run { entry, input } => {
                let permit = permit(&self.tasks, limits.tasks_max)?;
                invoke::run(self, cx, permit, &entry, input).await.map(WasmOutput::Returned)
            }
        }
    }
}

fn permit(semaphore: &Arc<Semaphore>, running_max: usize) -> Result<OwnedSemaphorePermit, WasmError> {
    semaphore.clone().try_acquire_owned().map_err(|_| WasmError::Busy { running_max: running_max as u64 })
}

impl JobHandler<Wasm> for WasmHost {
    async fn request(&self, cx: RequestContext, request: WasmRequest) -> Result<WasmReply, WasmError> {
        match request {
            WasmRequest::List => Ok(WasmReply::Modules(self.store.list())),
            WasmRequest::Call { entry, input } => {
                let permit = permit(&self.calls, self.policy.limits.calls_max)?;
                invoke::call(self, &cx, permit, &entry, input).await.map(WasmReply::Returned)
            }
            WasmRequest::Switch { module, version } => {
                let change = move |store: &Store| {
                    store.switch(&module, &version).map(|()| WasmReply::Default(version))
                };
                self.change(&cx, change).await
            }
            WasmRequest::RollBack { module, from } => {
                self.change(&cx, move |store| store.roll_back(&module, &from).map(WasmReply::Default)).await
            }
            WasmRequest::Remove { module, version } => {
                let change =
                    move |store: &Store| store.remove(&module, &version).map(|()| WasmReply::Removed);
                self.change(&cx, change).await
            }
        }
    }

    fn tasks_max(&self) -> Option<usize> {
        Some(self.policy.limits.tasks_max)
    }

    async fn task(&self, cx: TaskContext<Wasm>, work: WasmWork) -> Result<WasmOutput, WasmError> {
        match &work {
            WasmWork::Push(announced) => {
                cx.note_program(["push", &announced.module, &announced.version]).await
            }
            WasmWork::Run { entry, .. } => cx.note_program([&entry.module, &entry.function]).await,
        }
        let ended = self.work(&cx, work).await;
        explained(&cx, ended, |error| Some(error.to_string())).await
    }
}
