//! The choice of a worker for a task.
//!
//! [`Requirements`] select the workers that may run a task. [`Preferences`] rank those workers.
//!
//! - Criteria: [`Selector`], [`Labels`], [`Class`], [`Purpose`], [`Ranking`], [`Spread`], [`Affinity`].
//! - Worker load: [`Metric`], [`Metrics`], [`Usage`].
//! - Resources: [`Resources`], [`ResourceUsage`], [`ResourcesError`].
//! - Choosing a worker yourself: [`Workforce`] is a snapshot of the workers. It returns a [`Choice`] or an
//!   [`Explanation`].
//! - Waiting for workers to connect: [`WaitForWorkers`].
//! - Errors: [`NeverPlaceable`], [`TooFewWorkers`], [`SelectorError`], [`PreferencesError`].

#[doc(inline)]
pub use phalanx_base::{Labels, Resources, ResourcesError, Usage};
#[doc(inline)]
pub use phalanx_jobs::ResourceUsage;
#[doc(inline)]
pub use phalanx_placement::{
    Affinity, Choice, Class, Explanation, Metric, Metrics, NeverPlaceable, Preferences, PreferencesError,
    Purpose, Ranking, Requirements, Selector, SelectorError, Spread,
};

#[cfg(feature = "control")]
pub use crate::work::{TooFewWorkers, WaitForWorkers};
#[cfg(feature = "control")]
pub use crate::workforce::Workforce;
