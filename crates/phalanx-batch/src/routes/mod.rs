//! The routes by which a batch's files bypass the chunk store.

mod attempt_store;
pub(crate) mod bucket;
pub(crate) mod shared;
mod worker;

pub(crate) use self::worker::{Work, WorkerRoutes};
