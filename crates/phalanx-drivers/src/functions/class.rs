//! The job class for named functions and its messages.

use bytes::Bytes;
use phalanx_jobs::{JobClass, Nothing};
use serde::{Deserialize, Serialize};

use super::signature::Signature;

/// The job class for named functions. A worker provides it once its application registers
/// [`Functions`](super::Functions).
#[derive(Debug)]
pub struct FunctionCalls;

impl JobClass for FunctionCalls {
    const NAME: &'static str = "driver.functions";
    const VERSION: u32 = 1;
    type Request = FunctionRequest;
    type Reply = FunctionReply;
    type Task = FunctionCall;
    type Output = Bytes;
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Refused;
}

/// A call to a named function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionCall {
    /// The function's name.
    pub name: String,
    /// The types that the caller expects the function to have.
    pub signature: Signature,
    /// The argument, encoded with postcard.
    pub argument: Bytes,
}

/// A request to a worker's function registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionRequest {
    /// Call a function and wait for its result.
    Call(FunctionCall),
    /// List the registered functions.
    List,
}

/// The response to a [`FunctionRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionReply {
    /// The function's result, encoded with postcard.
    Returned(Bytes),
    /// The registered functions, sorted by name.
    Functions(Vec<Function>),
}

/// A function registered on a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// The function's name.
    pub name: String,
    /// The function's argument, result and error types.
    pub signature: Signature,
}

/// The worker's reason for returning no result. The function has run only for [`Refused::Failed`] and
/// [`Refused::ResultTooLarge`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refused {
    /// No function is registered with this name.
    NoSuchFunction,
    /// The function on the worker has different argument or result types than the caller expects.
    OtherSignature {
        /// The signature of the worker's function.
        theirs: Signature,
    },
    /// The argument cannot be decoded as the function's argument type.
    Argument,
    /// The function returned this error, encoded with postcard.
    Failed(Bytes),
    /// The result is too large for a message or cannot be serialized.
    ResultTooLarge {
        /// The result's size in bytes, or 0 if serialization failed.
        bytes: u64,
        /// The size limit in bytes.
        bytes_max: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_the_released_vectors() {
        test_kit::check_vectors!("functions": FunctionRequest, FunctionReply, FunctionCall, Refused);
    }
}
