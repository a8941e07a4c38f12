//! Runs one or many tasks on any suitable workers, and collects their outputs.
//!
//! [`scheduler`] picks the worker for the next task, [`pool`] supplies it with the list of workers, and
//! [`runner`] follows one task to its output, restarting it after a lost worker if the caller allows. [`run`]
//! and [`map`] are the public API.

mod error;
mod map;
mod options;
mod orphans;
mod pool;
mod progress;
mod results;
mod run;
mod runner;
mod scheduler;
mod worker_wait;

pub use error::{MapError, RunError};
pub use map::MapTasks;
pub use progress::MapProgress;
pub use results::{MapArrivals, MapResults};
pub use run::RunTask;
pub use worker_wait::{TooFewWorkers, WaitForWorkers};
