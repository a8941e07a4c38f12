//! The definition of a batch, a pipeline or a schedule. A batch file, the flags of `phalanx batch run`, the JSON of the
//! HTTP API and the Rust builder all fill the same [`BatchForm`].

mod cache;
mod edition;
mod error;
mod file;
mod keys;
mod layout;
mod overrides;
mod params;
pub mod placeholders;
mod plan;
mod script;
mod synonyms;
mod template;
mod values;
mod writer;

pub use cache::CacheSetting;
pub use edition::EDITION;
pub(crate) use edition::FIRST_EDITION;
pub use error::FormError;
pub(crate) use file::{BATCH_FILE_BYTES_MAX, BatchFile};
pub use keys::{BatchForm, LocalFiles};
pub(crate) use layout::{check_names, naming_step};
pub(crate) use values::parse_items;
pub use values::{Delimiter, ItemValues, PoolFraming};
