//! The worker-side registry and handler for named functions.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::wire::PAYLOAD_BYTES_MAX;
use phalanx_jobs::{JobHandler, Payload, RequestContext, TaskContext};
use serde::Serialize;

use super::class::{Function, FunctionCall, FunctionCalls, FunctionReply, FunctionRequest, Refused};
use super::signature::Signature;
use crate::explain::explained;

/// The maximum length of a function name in bytes. The name is sent with each call.
pub const FUNCTION_NAME_BYTES_MAX: usize = 128;

/// The maximum number of functions on a worker, so that all names and signatures fit in one message.
pub const FUNCTIONS_MAX: usize = 512;

/// The maximum size of a result in bytes: the message payload limit minus the envelope.
const RESULT_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64;

/// An error from registering a function.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegisterFunctionError {
    /// The name is empty or longer than [`FUNCTION_NAME_BYTES_MAX`].
    #[error("the function name {0:?} is empty or longer than {FUNCTION_NAME_BYTES_MAX} bytes")]
    Name(String),
    /// A function with this name is already registered.
    #[error("the function {0:?} is already registered: use each name once")]
    Twice(String),
    /// [`FUNCTIONS_MAX`] functions are already registered.
    #[error(
        "cannot register the function {0:?}: a worker can have at most {FUNCTIONS_MAX} functions; \
         define a job class instead"
    )]
    TooMany(String),
}

type CallFuture = Pin<Box<dyn Future<Output = Result<Bytes, Refused>> + Send>>;

struct Registered {
    signature: Signature,
    run: Box<dyn Fn(Bytes) -> CallFuture + Send + Sync>,
}

/// A worker's registry of named functions. Install it with
/// `.job::<FunctionCalls>(Functions::new().register(…)?)`. Any caller that may send requests to the worker
/// can call every function.
#[derive(Default)]
pub struct Functions {
    functions: SortedMap<String, Registered>,
}

phalanx_base::opaque_debug!(Functions);

impl Functions {
    /// Creates an empty registry.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a function under `name`. Write it as `async |argument: A| -> Result<R, E> { … }` or, if it
    /// shares state between calls, as `move |argument: A| { let shared = shared.clone(); async move { … } }`.
    ///
    /// The function runs on the threads reserved for user code. A panic fails only that call. The future is
    /// dropped at its current await point if the caller goes away or the deadline passes.
    ///
    /// # Errors
    ///
    /// [`RegisterFunctionError`] if the name is invalid or taken, or the registry is full. The registry is
    /// consumed in that case.
    pub fn register<A, R, E, F>(
        mut self,
        name: &str,
        function: impl Fn(A) -> F + Send + Sync + 'static,
    ) -> Result<Self, RegisterFunctionError>
    where
        A: Payload,
        R: Payload,
        E: Payload,
        F: Future<Output = Result<R, E>> + Send + 'static,
    {
        if name.is_empty() || name.len() > FUNCTION_NAME_BYTES_MAX {
            return Err(RegisterFunctionError::Name(name.to_owned()));
        }
        if self.functions.contains_key(name) {
            return Err(RegisterFunctionError::Twice(name.to_owned()));
        }
        if self.functions.len() >= FUNCTIONS_MAX {
            return Err(RegisterFunctionError::TooMany(name.to_owned()));
        }
        let run = move |argument: Bytes| -> CallFuture {
            let argument = match postcard::take_from_bytes::<A>(&argument) {
                Ok((argument, [])) => argument,
                // Trailing bytes also indicate a different type.
                Ok(_) | Err(_) => return Box::pin(async { Err(Refused::Argument) }),
            };
            let running = function(argument);
            Box::pin(async move {
                match running.await {
                    Ok(result) => encode(&result),
                    Err(error) => Err(encode(&error).map_or_else(|too_large| too_large, Refused::Failed)),
                }
            })
        };
        let registered = Registered { signature: Signature::of::<A, R, E>(), run: Box::new(run) };
        self.functions.insert(name.to_owned(), registered);
        Ok(self)
    }

    /// Returns the registered functions, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<Function> {
        let functions = self.functions.iter();
        functions
            .map(|(name, function)| Function { name: name.clone(), signature: function.signature.clone() })
            .collect()
    }

    /// Looks up a function, checks its signature, and runs it.
    async fn run(&self, call: FunctionCall) -> Result<Bytes, Refused> {
        let function = self.functions.get(&call.name).ok_or(Refused::NoSuchFunction)?;
        if function.signature != call.signature {
            return Err(Refused::OtherSignature { theirs: function.signature.clone() });
        }
        (function.run)(call.argument).await
    }
}

fn encode<T: Serialize>(value: &T) -> Result<Bytes, Refused> {
    let refuse = |bytes| Refused::ResultTooLarge { bytes, bytes_max: RESULT_BYTES_MAX as u64 };
    let bytes = postcard::to_vec(value).map_err(|_| refuse(0))?;
    if bytes.len() > RESULT_BYTES_MAX {
        return Err(refuse(bytes.len() as u64));
    }
    Ok(bytes.into())
}

impl JobHandler<FunctionCalls> for Functions {
    async fn request(&self, _: RequestContext, request: FunctionRequest) -> Result<FunctionReply, Refused> {
        match request {
            FunctionRequest::Call(call) => self.run(call).await.map(FunctionReply::Returned),
            FunctionRequest::List => Ok(FunctionReply::Functions(self.list())),
        }
    }

    async fn task(&self, cx: TaskContext<FunctionCalls>, call: FunctionCall) -> Result<Bytes, Refused> {
        cx.note_program([call.name.as_str()]).await;
        let returned = self.run(call).await;
        explained(&cx, returned, |refused| Some(end_reason(refused))).await
    }
}

/// Returns the reason shown to operators for a call that has no result.
fn end_reason(refused: &Refused) -> String {
    match refused {
        Refused::NoSuchFunction => "the worker has no function with that name".to_owned(),
        Refused::OtherSignature { .. } => {
            "the function's types differ between the worker and the caller".to_owned()
        }
        Refused::Argument => "cannot decode the argument as the function's argument type".to_owned(),
        // Only the caller knows the error's type and can decode it.
        Refused::Failed(_) => "the function returned an error".to_owned(),
        Refused::ResultTooLarge { bytes, bytes_max } => {
            format!("the result ({bytes} bytes) exceeds the limit of {bytes_max} bytes")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// Polls a future once. The test functions never wait.
    fn now<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(value) => value,
            Poll::Pending => panic!("the function is unexpectedly pending"),
        }
    }

    fn functions() -> Functions {
        let functions = Functions::new().register("double", async |number: u64| -> Result<u64, String> {
            number.checked_mul(2).ok_or_else(|| "too large".to_owned())
        });
        let fill = |bytes: u32| async move { Ok::<Vec<u8>, ()>(vec![1; bytes as usize]) };
        functions.unwrap().register("fill", fill).unwrap()
    }

    fn call<A: Serialize, R, E>(name: &str, argument: &A) -> Result<Bytes, Refused> {
        let argument = postcard::to_vec(argument).unwrap().into();
        let signature = Signature::of::<A, R, E>();
        now(functions().run(FunctionCall { name: name.to_owned(), signature, argument }))
    }

    #[test]
    fn function_runs_only_with_matching_signature() {
        assert_eq!(call::<_, u64, String>("double", &21_u64), Ok(vec![42].into()));
        let error = postcard::to_vec("too large").unwrap();
        assert_eq!(call::<_, u64, String>("double", &u64::MAX), Err(Refused::Failed(error.into())));
        assert_eq!(call::<_, u64, String>("triple", &21_u64), Err(Refused::NoSuchFunction));
        let theirs = Signature::of::<u64, u64, String>();
        let other = Err(Refused::OtherSignature { theirs });
        assert_eq!(call::<_, u64, String>("double", &21_u32), other);
        assert_eq!(call::<_, u32, String>("double", &21_u64), other);
        assert_eq!(call::<_, u64, ()>("double", &21_u64), other);
    }

    #[test]
    fn malformed_argument_is_rejected() {
        let signature = Signature::of::<u64, u64, String>();
        for bytes in [&[][..], &[0xff], &[1, 2]] {
            let argument = Bytes::copy_from_slice(bytes);
            let call = FunctionCall { name: "double".into(), signature: signature.clone(), argument };
            assert_eq!(now(functions().run(call)), Err(Refused::Argument), "{bytes:?}");
        }
    }

    #[test]
    fn oversized_result_is_reported() {
        let result = call::<_, Vec<u8>, ()>("fill", &2_000_000_u32);
        assert!(
            matches!(result, Err(Refused::ResultTooLarge { bytes, .. }) if bytes > 2_000_000),
            "{result:?}"
        );
        assert!(call::<_, Vec<u8>, ()>("fill", &1_000_000_u32).is_ok());
    }

    #[test]
    fn names_are_checked_and_listed() {
        let one = async |number: u64| Ok::<u64, ()>(number);
        let twice = functions().register("double", one).err();
        assert_eq!(twice, Some(RegisterFunctionError::Twice("double".into())));
        assert_eq!(functions().register("", one).err(), Some(RegisterFunctionError::Name(String::new())));
        let long = "n".repeat(FUNCTION_NAME_BYTES_MAX + 1);
        assert_eq!(functions().register(&long, one).err(), Some(RegisterFunctionError::Name(long)));
        let mut many = Functions::new();
        for at in 0..FUNCTIONS_MAX {
            many = many.register(&format!("f{at}"), one).unwrap();
        }
        assert!(matches!(many.register("more", one), Err(RegisterFunctionError::TooMany(_))));
        let listed = functions().list();
        assert_eq!(listed[0].name, "double");
        assert_eq!(listed[1].signature.to_string(), "(u32) -> Result<Vec<u8>, ()>");
    }
}
