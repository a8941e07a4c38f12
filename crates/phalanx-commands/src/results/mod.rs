//! Lists the items of a batch, describes its warnings, and saves its files.

mod listing;
mod saver;
mod summary;

pub use listing::{Attempt, ItemLister, ItemQuery, ItemState, ListedItem};
pub use phalanx_batch::internal::{Destination, SaveError};
pub use saver::{FileSet, STEP_CONCURRENCY, Saver, describe_save_error};
pub use summary::{check_not_pipeline, describe_warning, expiry_warning};
