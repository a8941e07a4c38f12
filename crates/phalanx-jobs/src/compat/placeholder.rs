//! The path of the file that stands for a tree of outputs in a result. A reader of 0.1.13 shows it in its error.

/// The start of the path, which the tree's size follows. It is a part of the stored format.
const PLACEHOLDER: &str = "/upgrade Phalanx to read this long list of files/";

pub(crate) fn path(tree_len: u64) -> String {
    format!("{PLACEHOLDER}{tree_len}")
}

pub(crate) fn tree_len(path: &[u8]) -> Option<u64> {
    str::from_utf8(path).ok()?.strip_prefix(PLACEHOLDER)?.parse().ok()
}
