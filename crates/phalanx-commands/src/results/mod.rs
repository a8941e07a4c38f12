//! Lists the items of a batch, describes its warnings, and saves its files.

mod listing;
mod saver;
mod summary;

pub use listing::{Attempt, ItemLister, ItemQuery, ItemState, ListedItem};
pub use saver::{Destination, FileSet, STEP_CONCURRENCY, SaveError, Saver};
pub use summary::{check_not_pipeline, describe_warning, expiry_warning};
