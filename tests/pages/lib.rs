//! Runs the Rust examples in the README and in `docs` as doctests, so that code copied from them compiles
//! and, where possible, runs.

#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
mod front_page {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/batches.md")]
mod batches {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/data.md")]
mod data {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/tutorials/library.md")]
mod library {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/job-classes.md")]
mod job_classes {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/jobs.md")]
mod jobs {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/resources.md")]
mod resources {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/rust-queues.md")]
mod rust_queues {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/secret.md")]
mod secret {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/state.md")]
mod state {}

#[cfg(doctest)]
#[doc = include_str!("../../docs/guides/topics.md")]
mod topics {}
