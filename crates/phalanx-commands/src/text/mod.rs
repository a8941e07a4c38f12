//! Reads the values and files that people write, and formats text for them.

pub mod escape;
mod json_file;
mod parse;
mod section;
mod serialized;
mod size;
mod suggestion;
mod toml_file;
mod unknown_keys;

pub use parse::value_of;
pub use section::{Section, resource_entry};
pub use serialized::Text;
pub use size::{MemoryLimit, Size, SizeError, check_memory_need};
pub use suggestion::{distance, likely_meant, nearest};
pub use toml_file::{file_table, locate_errors, toml_table};
pub use unknown_keys::{Synonyms, advice};

/// Formats a count followed by a noun whose plural ends in `s`, such as `1 object` or `2 objects`.
pub fn plural(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let suffix = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

/// Joins the first few entries with commas, and counts the others.
pub(crate) fn abridged_list(entries: &[impl ToString]) -> String {
    const LISTED_MAX: usize = 5;
    let listed = Vec::from_iter(entries.iter().take(LISTED_MAX).map(ToString::to_string)).join(", ");
    match entries.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}
