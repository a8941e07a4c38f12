//! The files of `batch run --local`, which bypass the node's chunk store.
//!
//! An input stays where it is until its item copies it. An output gets a hard link in the temporary directory, which
//! is removed once the command has saved or printed the output, and no later step needs it.

mod attempt;
mod cache;
mod cache_directory;
mod claims;
mod machine;
mod space;
mod store;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use cache::LocalCache;
pub(crate) use cache::local_context;
pub use cache_directory::CacheDirectory;
pub(crate) use cache_directory::{HASHES, user_cache};
pub use claims::Use;
pub use machine::machine_tag;
pub use space::{is_disk_full, space_hint};
pub use store::LocalFiles;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
