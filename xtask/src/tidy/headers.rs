//! Checks that each Rust file starts with a doc comment that states its responsibility.

use super::Violation;
use super::source::{Source, Sources};

/// Reports the Rust files whose first line is not module documentation.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    let missing = sources.files.iter().filter(|file| !has_header(file));
    let message = "missing `//!` header: start the file with what it is responsible for, and why";
    missing.map(|file| file.violation("headers", 0, message.to_owned())).collect()
}

/// Returns whether the file starts with a non-empty `//!` comment, or with an attribute that includes a
/// README as its documentation.
fn has_header(file: &Source) -> bool {
    let mut lines = file.text.lines().map(str::trim).skip_while(|line| line.is_empty());
    let Some(first) = lines.next() else { return false };
    match first.strip_prefix("//!") {
        Some(words) => words.contains(char::is_alphanumeric),
        None => first.starts_with("#![") && first.contains("doc = include_str!("),
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{locations, sources};
    use super::*;

    #[test]
    fn file_without_a_header_is_reported() {
        for text in
            ["", "use a::b;\n//! Too late.", "//!\nfn a() {}", "/// Of the item.\nfn a() {}", "// Plain.\n"]
        {
            let found = check(&sources(&[("examples/src/a/tests.rs", text)]));
            assert_eq!(locations(&found), ["examples/src/a/tests.rs:1"], "{text}");
        }
    }

    #[test]
    fn headers_and_readmes_pass() {
        for text in [
            "//! What this is for.\n",
            "\n//! After a blank line.\n",
            "#![doc = include_str!(\"../README.md\")]\n",
            "#![cfg_attr(feature = \"x\", doc = include_str!(\"../README.md\"))]\n",
        ] {
            assert!(check(&sources(&[("crates/a/src/lib.rs", text)])).is_empty(), "{text}");
        }
    }
}
