//! Calls named functions on a worker with typed arguments.
//!
//! Provides remote calls without a custom job class. The worker's application registers functions by name,
//! and a control node calls them. Both ends state the types, which are compared before anything runs.
//!
//! # Example
//!
//! ```
//! use phalanx_drivers::functions::{FunctionError, Functions, FunctionsClient, RegisterFunctionError};
//! use phalanx_jobs::WorkerHandle;
//!
//! fn functions() -> Result<Functions, RegisterFunctionError> {
//!     Functions::new()
//!         .register("half", async |number: u64| -> Result<u64, String> {
//!             if number % 2 == 0 { Ok(number / 2) } else { Err(format!("{number} is odd")) }
//!         })?
//!         .register("greet", async |name: String| -> Result<String, ()> { Ok(format!("hello {name}")) })
//! }
//!
//! async fn call_functions(worker: WorkerHandle) -> Result<u64, FunctionError<String>> {
//!     let functions = FunctionsClient::new(worker);
//!     let task = functions.start::<_, u64, String>("half", &84_u64).await?; // runs in the background as a task
//!     assert_eq!(task.output().await?, 42);
//!     functions.call("half", &42_u64).await // waits for the result
//! }
//! ```

mod class;
mod client;
mod registry;
mod signature;

pub use class::{Function, FunctionCall, FunctionCalls, FunctionReply, FunctionRequest, Refused};
pub use client::{FunctionError, FunctionTask, FunctionsClient};
pub use registry::{FUNCTION_NAME_BYTES_MAX, FUNCTIONS_MAX, Functions, RegisterFunctionError};
pub use signature::{Signature, TYPE_NAME_BYTES_MAX};
