//! Everything that exists only because released nodes, clients or stored data depend on it.

mod cache_key;
mod pages;
mod phrases;
mod releases;

pub(crate) use cache_key::ignore;
pub use pages::ItemFiles;
pub(crate) use pages::{Estimate, command_page_key};
pub(crate) use phrases::{DAMAGED, FULL, OVERLAP, is_damaged, is_full, is_overlap};
pub(crate) use releases::FieldsRunnerClass;
