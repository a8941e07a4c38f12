//! The items that most applications need: `use phalanx::prelude::*;`.
//!
//! `Serialize` and `Deserialize` are re-exported from serde, for your own message types. If your crate does
//! not depend on serde, put `#[serde(crate = "phalanx::serde")]` below the `derive`:
//!
//! ```
//! use phalanx::prelude::*;
//!
//! #[derive(Serialize, Deserialize)]
//! #[serde(crate = "phalanx::serde")]
//! struct Order {
//!     dish: String,
//!     table: u16,
//! }
//!
//! job_class! { struct Kitchen = "kitchen", version 1 { request: Order => () } }
//! ```

#[cfg(feature = "control")]
pub use crate::Control;
pub use crate::{
    AnyError, CallError, EventContext, EventHandler, JobClass, JobHandler, NodeId, Nothing, RequestContext,
    Secret, Signal, TaskContext, Worker, event_fn, job_class, request_fn, task_fn,
};
pub use serde::{Deserialize, Serialize};
