//! Extracts the paths that a Rust file refers to: those in `use` trees, and any others that start with
//! `crate`, `self` or `super`.

use std::ops::Range;

use super::lexer::{name_at, occurrences};

/// A path that appears in code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PathRef<'a> {
    pub(super) segments: Vec<&'a str>,
    /// The byte offset of the path, or of the `use` keyword if the path is part of a `use` tree.
    pub(super) at: usize,
    /// The name under which the path is re-exported, if it is in a `pub use`.
    pub(super) exported_as: Option<&'a str>,
}

/// Returns the Rust paths that `code` refers to, in no particular order. Comments and literals in `code` must
/// already be blanked out.
pub(super) fn referenced_paths(code: &str) -> Vec<PathRef<'_>> {
    let (mut found, mut trees) = (Vec::new(), Vec::<Range<usize>>::new());
    for at in occurrences(code, "use") {
        let tree = &code[at + "use".len()..];
        // In `impl Trait + use<'a>`, `use` lists captures and is not an import.
        let Some((tree, _)) = tree.split_once(';').filter(|_| !tree.starts_with('<')) else { continue };
        trees.push(at..at + "use".len() + tree.len());
        let start = code[..at].rfind([';', '{', '}', ']']).map_or(0, |before| before + 1);
        let is_exported = code[start..at].trim_start().starts_with("pub");
        for (segments, name) in leaves(tree, &[]) {
            found.push(PathRef { segments, at, exported_as: is_exported.then_some(name) });
        }
    }
    for root in ["crate", "self", "super"] {
        for at in occurrences(code, root) {
            let in_tree = trees.get(trees.partition_point(|tree| tree.end <= at));
            let continues = code[at + root.len()..].starts_with("::") && !code[..at].ends_with("::");
            if continues && !in_tree.is_some_and(|tree| tree.contains(&at)) {
                found.push(PathRef { segments: path(code, at), at, exported_as: None });
            }
        }
    }
    found
}

/// Returns the segments of the path that starts at `at`.
fn path(code: &str, mut at: usize) -> Vec<&str> {
    let mut segments = Vec::new();
    while let Some(name) = name_at(code, at) {
        at = name.end + "::".len();
        let continues = code[name.end..].starts_with("::");
        segments.push(&code[name]);
        if !continues {
            break;
        }
    }
    segments
}

/// Flattens a `use` tree into its paths, prefixed with `before`. Each comes with the name that it is imported
/// as.
fn leaves<'a>(tree: &'a str, before: &[&'a str]) -> Vec<(Vec<&'a str>, &'a str)> {
    let (head, inside) = match tree.split_once('{') {
        Some((head, rest)) => (head, rest.trim_end().strip_suffix('}')),
        None => (tree, None),
    };
    let (head, alias) = head.split_once(" as ").map_or((head, None), |(head, alias)| (head, Some(alias)));
    let mut segments = before.to_vec();
    segments.extend(head.split("::").map(str::trim).filter(|segment| !segment.is_empty()));
    if let Some(inside) = inside {
        return branches(inside).into_iter().flat_map(|branch| leaves(branch, &segments)).collect();
    }
    // `a::{self}` is `a`.
    if segments.len() > 1 && segments.last() == Some(&"self") {
        segments.pop();
    }
    let name = alias.map(str::trim).or(segments.last().copied());
    name.map(|name| (segments, name)).into_iter().collect()
}

/// Splits the contents of a `use` tree's braces at the top-level commas.
fn branches(inside: &str) -> Vec<&str> {
    let (mut found, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    for (at, byte) in inside.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            b',' if depth == 0 => {
                found.push(&inside[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    found.push(&inside[start..]);
    found.retain(|branch| !branch.trim().is_empty());
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the paths in `code` as strings, with `as NAME` appended to re-exports.
    fn paths(code: &str) -> Vec<String> {
        let text = |named: PathRef<'_>| {
            let exported = named.exported_as.map(|name| format!(" as {name}")).unwrap_or_default();
            named.segments.join("::") + &exported
        };
        referenced_paths(code).into_iter().map(text).collect()
    }

    #[test]
    fn use_tree_yields_one_path_per_leaf() {
        assert_eq!(
            paths("use crate::a::{self, b::{C, d as e},\n    f,\n};"),
            ["crate::a", "crate::a::b::C", "crate::a::b::d", "crate::a::f"]
        );
        assert_eq!(paths("use a;\nuse super::*;"), ["a", "super::*"]);
    }

    #[test]
    fn re_exports_carry_their_name() {
        assert_eq!(paths("fn f() {} pub use a::{B, c::D as E};"), ["a::B as B", "a::c::D as E"]);
        assert_eq!(paths("#[cfg(unix)]\npub(crate) use self::a::B;"), ["self::a::B as B"]);
    }

    #[test]
    fn paths_in_code_are_found_once() {
        let code =
            "fn f(self, x: &crate::a::B<super::super::C>) -> impl D + use<'_> { self.g(self::h::i()) }";
        assert_eq!(paths(code), ["crate::a::B", "self::h::i", "super::super::C"]);
        assert_eq!(
            paths("pub(crate) fn f() {} use crate::a; fn g() { crate::b() }"),
            ["crate::a", "crate::b"]
        );
    }
}
