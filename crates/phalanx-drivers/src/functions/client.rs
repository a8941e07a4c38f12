//! The client for calling a worker's functions.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use phalanx_jobs::wire::TaskId;
use phalanx_jobs::{CallError, CallOptions, Payload, Reason, TaskError, TaskHandle, WorkerHandle};
use serde::Serialize;

use super::class::{Function, FunctionCall, FunctionCalls, FunctionReply, FunctionRequest, Refused};
use super::signature::Signature;

/// An error from calling a named function.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FunctionError<E> {
    /// The function returned an error.
    #[error("the function failed")]
    Failed(E),
    /// The worker has no function with this name. Nothing has run.
    #[error("the worker has no function with that name: list its functions, or register this one")]
    NoSuchFunction,
    /// The function's types differ from the caller's. Nothing has run.
    #[error(
        "the function's signature is {theirs}, but the caller expects {ours}: use the same types on \
         both ends"
    )]
    OtherSignature {
        /// The function signature that the caller expects.
        ours: Box<Signature>,
        /// The signature with which the function is registered on the worker.
        theirs: Box<Signature>,
    },
    /// The worker cannot decode the argument, because its argument type has the same name as the caller's but
    /// a different definition. Nothing has run.
    #[error("the worker cannot decode the argument: caller and worker define its type differently")]
    Argument,
    /// The function panicked with this message, possibly truncated.
    #[error("the function panicked: {0}")]
    Panicked(String),
    /// The function ran, but its result is too large for a message or cannot be serialized.
    #[error(
        "the result ({bytes} bytes) exceeds the message limit of {bytes_max} bytes: write it to a file \
         and download that"
    )]
    ResultTooLarge {
        /// The result's size in bytes, or 0 if serialization failed.
        bytes: u64,
        /// The size limit in bytes.
        bytes_max: u64,
    },
    /// The function ran, but the caller cannot decode the result, because its result type has the same name
    /// as the worker's but a different definition.
    #[error("cannot decode the result: caller and worker define its type differently")]
    Result,
    /// The task was stopped before the function returned.
    #[error("the task was stopped")]
    Stopped,
    /// The call started and was aborted on the worker.
    #[error("the call was aborted on the worker: {0}")]
    Aborted(Reason),
    /// The call never started. It is safe to retry.
    #[error("the function was not called: {0}")]
    NotExecuted(Reason),
    /// The call may have started. Retry only if running the function twice is acceptable.
    #[error("the outcome of the function is unknown: {0}")]
    Unknown(Reason),
}

/// A client for the functions of one worker. Cheap to clone. Creating or dropping it has no side effects.
#[derive(Clone)]
pub struct FunctionsClient {
    worker: WorkerHandle,
}

phalanx_base::opaque_debug!(FunctionsClient);

impl FunctionsClient {
    /// Creates a client for `worker`. Calls use the handle's deadline, which defaults to 30 seconds.
    #[must_use]
    pub fn new(worker: WorkerHandle) -> Self {
        Self { worker }
    }

    /// Calls a function and waits for its result. The function runs at most once. Dropping the future cancels
    /// it.
    ///
    /// # Errors
    ///
    /// The [`FunctionError`] indicates whether the function ran.
    pub async fn call<A, R, E>(&self, name: &str, argument: &A) -> Result<R, FunctionError<E>>
    where
        A: Serialize + ?Sized,
        R: Payload,
        E: Payload,
    {
        let (call, ours) = prepare::<A, R, E>(name, argument)?;
        match self.worker.request::<FunctionCalls>(FunctionRequest::Call(call)).await {
            Ok(FunctionReply::Returned(bytes)) => decode(&bytes).ok_or(FunctionError::Result),
            Ok(FunctionReply::Functions(_)) => Err(FunctionError::Unknown(Reason::Malformed)),
            Err(error) => Err(from_call_error(error, ours)),
        }
    }

    /// Starts a function as a background task on the worker. The task survives the loss of its caller or of a
    /// link. Dropping the future or the returned handle does not stop it.
    ///
    /// # Errors
    ///
    /// [`FunctionError`] if the task cannot be started. Errors of the function itself are returned by
    /// [`FunctionTask::output`].
    pub async fn start<A, R, E>(
        &self,
        name: &str,
        argument: &A,
    ) -> Result<FunctionTask<R, E>, FunctionError<E>>
    where
        A: Serialize + ?Sized,
        R: Payload,
        E: Payload,
    {
        let (call, signature) = prepare::<A, R, E>(name, argument)?;
        match self.worker.start::<FunctionCalls>(call).await {
            Ok(task) => Ok(FunctionTask { task, signature, types: PhantomData }),
            Err(error) => Err(from_call_error(error, signature)),
        }
    }

    /// Lists the worker's functions, sorted by name. Dropping the future cancels the request.
    ///
    /// # Errors
    ///
    /// [`CallError`] if the request fails.
    pub async fn list(&self) -> Result<Vec<Function>, CallError<Refused>> {
        let options = CallOptions { idempotent: true, ..CallOptions::default() };
        let worker = self.worker.clone().with(options);
        match worker.request::<FunctionCalls>(FunctionRequest::List).await? {
            FunctionReply::Functions(functions) => Ok(functions),
            FunctionReply::Returned(_) => Err(CallError::Unknown(Reason::Malformed)),
        }
    }
}

/// A handle to a function that runs as a background task. Cheap to clone. Dropping it does not stop the
/// function.
pub struct FunctionTask<R, E> {
    task: TaskHandle<FunctionCalls>,
    signature: Signature,
    types: PhantomData<fn() -> (R, E)>,
}

phalanx_base::opaque_debug!(FunctionTask<R, E>);

impl<R, E> Clone for FunctionTask<R, E> {
    fn clone(&self) -> Self {
        Self { task: self.task.clone(), signature: self.signature.clone(), types: PhantomData }
    }
}

impl<R: Payload, E: Payload> FunctionTask<R, E> {
    /// Returns the task's cluster-wide ID.
    #[must_use]
    pub fn id(&self) -> &TaskId {
        self.task.id()
    }

    /// Waits for the function's result without a timeout. Cancellation safe: it can be called again for as
    /// long as the worker retains the result.
    ///
    /// # Errors
    ///
    /// [`FunctionError`] if the function fails or its result is unavailable.
    pub async fn output(&self) -> Result<R, FunctionError<E>> {
        match self.task.output().await {
            Ok(bytes) => decode(&bytes).ok_or(FunctionError::Result),
            Err(TaskError::Failed(refused)) => Err(from_refused(refused, self.signature.clone())),
            Err(TaskError::Stopped | TaskError::Killed) => Err(FunctionError::Stopped),
            Err(TaskError::Aborted(reason)) => Err(from_abort_reason(reason)),
            Err(TaskError::Lost) => Err(FunctionError::Aborted(Reason::OtherGeneration)),
            Err(TaskError::Unknown(reason)) => Err(FunctionError::Unknown(reason)),
        }
    }

    /// Cancels the function after `grace` unless it has returned by then. The function is not notified.
    /// Returns once the worker has accepted the stop.
    ///
    /// # Errors
    ///
    /// The [`CallError`] indicates whether the worker may have received the stop.
    pub async fn stop(&self, grace: Duration) -> Result<(), CallError<Refused>> {
        self.task.stop(grace).await
    }
}

fn prepare<A, R, E>(name: &str, argument: &A) -> Result<(FunctionCall, Signature), FunctionError<E>>
where
    A: Serialize + ?Sized,
{
    let argument = postcard::to_vec(argument).map_err(|_| FunctionError::NotExecuted(Reason::Malformed))?;
    let signature = Signature::of::<A, R, E>();
    let call =
        FunctionCall { name: name.to_owned(), signature: signature.clone(), argument: argument.into() };
    Ok((call, signature))
}

fn decode<T: Payload>(bytes: &Bytes) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Some(value),
        Ok(_) | Err(_) => None,
    }
}

fn from_call_error<E: Payload>(error: CallError<Refused>, ours: Signature) -> FunctionError<E> {
    match error {
        CallError::Failed(refused) => from_refused(refused, ours),
        CallError::Aborted(reason) => from_abort_reason(reason),
        CallError::NotExecuted(reason) => FunctionError::NotExecuted(reason),
        CallError::Unknown(reason) => FunctionError::Unknown(reason),
    }
}

fn from_abort_reason<E>(reason: Reason) -> FunctionError<E> {
    match reason {
        Reason::Panicked(text) => FunctionError::Panicked(text),
        reason => FunctionError::Aborted(reason),
    }
}

fn from_refused<E: Payload>(refused: Refused, ours: Signature) -> FunctionError<E> {
    match refused {
        Refused::NoSuchFunction => FunctionError::NoSuchFunction,
        Refused::OtherSignature { theirs } => {
            FunctionError::OtherSignature { ours: Box::new(ours), theirs: Box::new(theirs) }
        }
        Refused::Argument => FunctionError::Argument,
        Refused::Failed(bytes) => decode(&bytes).map_or(FunctionError::Result, FunctionError::Failed),
        Refused::ResultTooLarge { bytes, bytes_max } => FunctionError::ResultTooLarge { bytes, bytes_max },
    }
}
