//! An ordered map, an ordered set and a stable sort that compile to little machine code.
//!
//! The compiler copies the standard library's B-tree for each pair of key and value types, and its sort for each
//! call. A copy has 5 to 20 kB, and the program would contain hundreds. Use these replacements in private code, and
//! the standard types in public signatures and serialized types. Keep a B-tree for a busy table that outgrows the
//! processor's caches too: with a million random keys, it is two to three times as fast.

#![allow(
    missing_docs,
    reason = "a method without a comment behaves like its namesake in the standard library"
)]

mod entry;
mod iterators;
mod map;
mod set;
mod sort;
#[cfg(test)]
mod tests;

pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use map::SortedMap;
pub use set::SortedSet;
pub use sort::SharedSort;
