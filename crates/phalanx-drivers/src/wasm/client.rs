//! The client for pushing WebAssembly modules to a worker and running them.

use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, CallOptions, Reason, TaskError, TaskHandle, WorkerHandle};

use super::class::{
    Entry, ModuleInfo, Returned, VersionInfo, Wasm, WasmOutput, WasmReply, WasmRequest, WasmWork,
};
use super::error::WasmError;
use super::signing::SignedModule;

/// The error of a call to a worker's WebAssembly host. [`CallError::Failed`] holds the error from the worker
/// or the guest. The other variants indicate whether the call may have taken effect.
pub type WasmCallError = CallError<WasmError>;

/// The error for a reply of the wrong kind, which comes from a worker with an incompatible version.
const UNEXPECTED: WasmCallError = CallError::Unknown(Reason::Malformed);

/// A client for one worker's WebAssembly modules. Cheap to clone. Creating or dropping it has no side
/// effects.
#[derive(Clone)]
pub struct WasmClient {
    worker: WorkerHandle,
    /// A handle to the same worker for idempotent requests, which may be retried.
    reader: WorkerHandle,
}

phalanx_base::opaque_debug!(WasmClient);

impl WasmClient {
    /// Creates a client for `worker`. Calls are limited by the handle's deadline and by the worker's policy.
    #[must_use]
    pub fn new(worker: WorkerHandle) -> Self {
        let reader = worker.clone().with(CallOptions { idempotent: true, ..CallOptions::default() });
        Self { worker, reader }
    }

    /// Pushes a module and returns once the worker has verified, compiled and stored it. Pushing the same
    /// module again succeeds immediately. A module's first version becomes its default. Use
    /// [`WasmClient::switch`] to make a later one the default.
    ///
    /// If the future is dropped, the module is stored either completely or not at all.
    ///
    /// # Errors
    ///
    /// [`CallError::Failed`] with a [`WasmError`] if the worker rejects the module, in which case nothing has
    /// changed. After [`CallError::Unknown`], push it again.
    pub async fn push(&self, module: &SignedModule) -> Result<VersionInfo, WasmCallError> {
        let task = self.worker.start::<Wasm>(WasmWork::Push(module.announced.clone())).await?;
        // If the worker rejects the bytes, the task's result carries the reason.
        let (_, output) = tokio::join!(task.send_bytes(module.bytes.clone()), task.output());
        match output.map_err(to_call_error)? {
            WasmOutput::Pushed(version) => Ok(version),
            WasmOutput::Returned(_) => Err(UNEXPECTED),
        }
    }

    /// Calls a function and waits for its result. The function runs at most once. It is stopped if the future
    /// is dropped or the deadline passes.
    ///
    /// # Errors
    ///
    /// [`CallError::Failed`] holds a [`WasmError`], whose variant indicates whether the guest started. The
    /// other variants have their usual meaning.
    pub async fn call(&self, entry: Entry, input: impl Into<Bytes>) -> Result<Returned, WasmCallError> {
        let request = WasmRequest::Call { entry, input: input.into() };
        match self.worker.request::<Wasm>(request).await? {
            WasmReply::Returned(returned) => Ok(returned),
            _ => Err(UNEXPECTED),
        }
    }

    /// Starts a function as a task, which survives the loss of its caller or of a link. Its events go to the
    /// control node's event handler for [`Wasm`]. Dropping the future or the returned handle does not stop
    /// it.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the task may have started. Errors of the function itself are
    /// returned by [`WasmTask::output`].
    pub async fn start(&self, entry: Entry, input: impl Into<Bytes>) -> Result<WasmTask, WasmCallError> {
        let task = self.worker.start::<Wasm>(WasmWork::Run { entry, input: input.into() }).await?;
        Ok(WasmTask(task))
    }

    /// Lists the worker's modules, sorted by name. Dropping the future cancels the request.
    ///
    /// # Errors
    ///
    /// [`CallError`] if the request fails.
    pub async fn list(&self) -> Result<Vec<ModuleInfo>, WasmCallError> {
        match self.reader.request::<Wasm>(WasmRequest::List).await? {
            WasmReply::Modules(modules) => Ok(modules),
            _ => Err(UNEXPECTED),
        }
    }

    /// Makes a version the module's default. Later calls use it, and running ones are unaffected. Idempotent.
    /// If the future is dropped, the switch may or may not happen.
    ///
    /// # Errors
    ///
    /// [`CallError::Failed`] with a [`WasmError`] if the worker rejects the change, in which case nothing has
    /// changed. The other variants indicate whether the change may have been made.
    pub async fn switch(&self, module: &str, version: &str) -> Result<(), WasmCallError> {
        let request = WasmRequest::Switch { module: module.to_owned(), version: version.to_owned() };
        self.worker.request::<Wasm>(request).await.map(drop)
    }

    /// Restores the module's previous default version and returns its name. `from` must be the current
    /// default.
    ///
    /// # Errors
    ///
    /// [`WasmError::OtherDefault`] if `from` is not the current default. Otherwise the same as
    /// [`WasmClient::switch`].
    pub async fn roll_back(&self, module: &str, from: &str) -> Result<String, WasmCallError> {
        let request = WasmRequest::RollBack { module: module.to_owned(), from: from.to_owned() };
        match self.worker.request::<Wasm>(request).await? {
            WasmReply::Default(version) => Ok(version),
            _ => Err(UNEXPECTED),
        }
    }

    /// Removes a version that is not running. The default version can be removed only if it is the module's
    /// last.
    ///
    /// # Errors
    ///
    /// Same as [`WasmClient::switch`].
    pub async fn remove(&self, module: &str, version: &str) -> Result<(), WasmCallError> {
        let request = WasmRequest::Remove { module: module.to_owned(), version: version.to_owned() };
        self.worker.request::<Wasm>(request).await.map(drop)
    }
}

/// A handle to a guest function that runs as a task. Cheap to clone. Dropping it does not stop the function.
#[derive(Clone)]
pub struct WasmTask(TaskHandle<Wasm>);

phalanx_base::opaque_debug!(WasmTask);

impl WasmTask {
    /// Returns the task's cluster-wide ID.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        self.0.id()
    }

    /// Sends a command to the function and waits for its reply. Commands arrive in order or not at all.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the function may have received the command. Its reason is
    /// [`Reason::NoReply`] if the function did not reply.
    pub async fn command(&self, command: impl Into<Bytes>) -> Result<Bytes, WasmCallError> {
        self.0.command(command.into()).await
    }

    /// Waits for the function's result without a timeout. Cancellation safe.
    ///
    /// # Errors
    ///
    /// [`TaskError::Failed`] holds the error from the worker or the guest.
    pub async fn output(&self) -> Result<Returned, TaskError<WasmError>> {
        match self.0.output().await? {
            WasmOutput::Returned(returned) => Ok(returned),
            WasmOutput::Pushed(_) => Err(TaskError::Unknown(Reason::Malformed)),
        }
    }

    /// Asks the function to stop the next time it waits for a command, and terminates it after `grace`.
    /// Returns once the worker has accepted the stop.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the worker may have received the stop.
    pub async fn stop(&self, grace: Duration) -> Result<(), WasmCallError> {
        self.0.stop(grace).await
    }
}

/// Converts a push task's error into a call error, because a push behaves like a single call.
fn to_call_error(error: TaskError<WasmError>) -> WasmCallError {
    match error {
        TaskError::Failed(error) => CallError::Failed(error),
        TaskError::Stopped | TaskError::Killed => CallError::Aborted(Reason::Cancelled),
        TaskError::Aborted(reason) => CallError::Aborted(reason),
        TaskError::Lost => CallError::Unknown(Reason::OtherGeneration),
        TaskError::Unknown(reason) => CallError::Unknown(reason),
    }
}
