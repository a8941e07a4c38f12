//! Decodes the names of job classes without allocating.
//!
//! A cluster has few class names, but every worker repeats them. Interning them saves most of the allocations
//! in a list of workers.

use std::borrow::Cow;
use std::fmt;
use std::sync::OnceLock;

use serde::Deserializer;
use serde::de::{Error, Visitor};

/// Only names shorter than this are interned.
const LENGTH_LIMIT: usize = 48;
const NAMES_PER_LENGTH: usize = 8;

static NAMES: Interner = Interner::new();

/// The first few names of each length. Its size is fixed, because peers choose the names.
struct Interner([[OnceLock<String>; NAMES_PER_LENGTH]; LENGTH_LIMIT]);

impl Interner {
    const fn new() -> Self {
        Self([const { [const { OnceLock::new() }; NAMES_PER_LENGTH] }; LENGTH_LIMIT])
    }

    /// Returns the shared copy of `name`, or a new copy if the table has no space for it.
    fn intern(&self, name: &str) -> Cow<'_, str> {
        let slots = self.0.get(name.len()).into_iter().flatten();
        let shared = slots.map(|slot| slot.get_or_init(|| name.to_owned())).find(|known| *known == name);
        shared.map_or_else(|| name.to_owned().into(), Cow::from)
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Cow<'static, str>, D::Error> {
    deserializer.deserialize_str(NameVisitor)
}

struct NameVisitor;

impl Visitor<'_> for NameVisitor {
    type Value = Cow<'static, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a job class")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(NAMES.intern(name))
    }

    fn visit_bytes<E: Error>(self, name: &[u8]) -> Result<Self::Value, E> {
        self.visit_str(str::from_utf8(name).map_err(E::custom)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_names_share_one_copy() {
        let names = Interner::new();
        let found = ["resize", "encode", "resize"].map(|name| names.intern(name));
        assert_eq!(found, ["resize", "encode", "resize"]);
        assert_eq!(found[0].as_ptr(), found[2].as_ptr());
    }

    #[test]
    fn names_beyond_the_limits_are_copied() {
        let names = Interner::new();
        for number in 0..NAMES_PER_LENGTH {
            assert!(matches!(names.intern(&format!("{number:04}")), Cow::Borrowed(_)));
        }
        for name in ["late", &"x".repeat(LENGTH_LIMIT)] {
            assert!(matches!(names.intern(name), Cow::Owned(copy) if copy == name));
        }
    }
}
