//! Calls named functions on a worker with typed arguments.
//!
//! Provides remote calls without a custom job class. The worker's application registers functions by name,
//! and a control node calls them. Both ends state the types, which are compared before anything runs.

mod class;
mod client;
mod registry;
mod signature;

pub use class::{Function, FunctionCall, FunctionCalls, FunctionReply, FunctionRequest, Refused};
pub use client::{FunctionError, FunctionTask, FunctionsClient};
pub use registry::{FUNCTION_NAME_BYTES_MAX, FUNCTIONS_MAX, Functions, RegisterFunctionError};
pub use signature::{Signature, TYPE_NAME_BYTES_MAX};
