//! Function signatures as type names, so that caller and worker can detect a mismatch before anything runs.

use std::any::type_name;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum length of a type name in bytes. Caller and worker truncate longer names in the same way.
pub const TYPE_NAME_BYTES_MAX: usize = 256;

/// The names of a function's argument, result and error types.
///
/// Module paths are omitted, because two programs may define the same type in different modules. If two
/// different types have the same name, the mismatch is detected only if their encodings are incompatible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The type of the argument.
    pub argument: String,
    /// The type of the result.
    pub result: String,
    /// The type of the error.
    pub error: String,
}

impl Signature {
    /// Returns the signature of a function from `A` to `Result<R, E>`.
    #[must_use]
    pub fn of<A: ?Sized, R, E>() -> Self {
        Self { argument: short_name::<A>(), result: short_name::<R>(), error: short_name::<E>() }
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({}) -> Result<{}, {}>", self.argument, self.result, self.error)
    }
}

/// Returns a type's name without module paths or references. `str` becomes `String`, because both serialize
/// identically.
fn short_name<T: ?Sized>() -> String {
    shorten(type_name::<T>())
}

fn shorten(full: &str) -> String {
    let mut short = String::new();
    let mut identifier = String::new();
    let end = |identifier: &mut String, short: &mut String| {
        short.push_str(if identifier == "str" { "String" } else { identifier });
        identifier.clear();
    };
    for character in full.chars() {
        match character {
            '&' => {}
            // Discard the path segment before `::`.
            ':' => identifier.clear(),
            _ if character.is_alphanumeric() || character == '_' => identifier.push(character),
            _ => {
                end(&mut identifier, &mut short);
                short.push(character);
            }
        }
    }
    end(&mut identifier, &mut short);
    let mut length = short.len().min(TYPE_NAME_BYTES_MAX);
    while !short.is_char_boundary(length) {
        length -= 1;
    }
    short.truncate(length);
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_names_are_shortened() {
        for (full, short) in [
            ("u64", "u64"),
            ("()", "()"),
            ("&str", "String"),
            ("alloc::string::String", "String"),
            ("alloc::vec::Vec<(alloc::string::String, shop::order::Order)>", "Vec<(String, Order)>"),
            ("core::option::Option<&shop::Order>", "Option<Order>"),
            ("[u8; 4]", "[u8; 4]"),
            ("shop::strange", "strange"),
        ] {
            assert_eq!(shorten(full), short);
        }
        assert_eq!(shorten(&"ä".repeat(400)).len(), TYPE_NAME_BYTES_MAX);
    }

    #[test]
    fn borrowed_argument_matches_owned_type() {
        assert_eq!(Signature::of::<str, u64, String>(), Signature::of::<String, u64, String>());
        assert_ne!(Signature::of::<u32, u64, String>(), Signature::of::<u64, u64, String>());
        assert_eq!(Signature::of::<&str, u64, ()>().to_string(), "(String) -> Result<u64, ()>");
    }
}
