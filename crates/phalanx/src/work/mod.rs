//! Runs one or many tasks on any suitable workers, and collects their outputs.
//!
//! [`scheduler`] picks the worker for the next task, [`pool`] supplies it with the list of workers, and
//! [`runner`] follows one task to its output, restarting it after a lost worker if the caller allows. [`run`]
//! and [`map`] are the public API.

mod crew;
mod errand;
mod error;
mod map;
mod options;
mod places;
mod progress;
mod results;
mod run;
mod strays;
mod waiting;

pub use error::{MapError, RunError};
pub use map::MapTasks;
pub use progress::MapProgress;
pub use results::{MapArrivals, MapResults};
pub use run::RunTask;
pub use waiting::{TooFewWorkers, WaitForWorkers};
