//! Limits the size of dependency cycles among sibling modules, because changing one module of a cycle
//! requires knowing them all.
//!
//! A module has an edge to each sibling that it or one of its submodules refers to. Re-exports are followed
//! to the module that defines the item. Test code is ignored.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::paths::{Named, named};
use super::source::{Source, Sources};

/// The maximum number of modules in a cycle.
const MODULES_MAX: usize = 5;

/// The maximum number of re-exports to follow to an item's definition.
const EXPORTS_MAX: usize = 8;

/// The path of a module or item from the root of its crate.
type Way<'a> = Vec<&'a str>;

/// The modules of a crate, each with its file and the paths that it refers to.
type Modules<'a> = BTreeMap<Way<'a>, (&'a Source, Vec<Named<'a>>)>;

/// A list of locations, each a file and a byte offset.
type Places<'a> = Vec<(&'a Source, usize)>;

/// A dependency of one module on a sibling, with the locations of the uses.
#[derive(Debug, Clone)]
struct Arrow<'a> {
    from: &'a str,
    to: &'a str,
    places: Places<'a>,
}

/// Reports the cycles that are too large, each with the edge that is cheapest to cut.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    let mut crates: BTreeMap<&str, Modules<'_>> = BTreeMap::new();
    for file in sources.files.iter().filter(|file| !file.is_test_file()) {
        if let Some((root, inside)) = file.path.split_once("/src/") {
            let paths = named(&file.code).into_iter().filter(|named| !file.is_test(named.at)).collect();
            crates.entry(root).or_default().insert(way(inside), (file, paths));
        }
    }
    let folders = crates.values().flat_map(|modules| arrows(modules).into_values());
    folders.flat_map(|arrows| too_large(&arrows)).collect()
}

/// Returns the module path of a file, given its path relative to `src`.
fn way(file: &str) -> Way<'_> {
    let mut way: Way<'_> = file.trim_end_matches(".rs").split('/').collect();
    if way.last() == Some(&"mod") || matches!(way[..], ["lib" | "main"]) {
        way.pop();
    }
    way
}

/// Returns the edges between sibling modules, grouped by parent module.
fn arrows<'a>(modules: &Modules<'a>) -> BTreeMap<Way<'a>, Vec<Arrow<'a>>> {
    let exports = exports(modules);
    let mut folders: BTreeMap<Way<'a>, BTreeMap<(&'a str, &'a str), Places<'a>>> = BTreeMap::new();
    for (way, (file, paths)) in modules {
        for path in paths {
            let Some(named) = from_root(modules, way, &path.segments) else { continue };
            let home = home(modules, &exports, named);
            let shared = way.iter().zip(&home).take_while(|(a, b)| a == b).count();
            if let (Some(&from), Some(&to)) = (way.get(shared), home.get(shared)) {
                let folder = folders.entry(way[..shared].to_vec()).or_default();
                folder.entry((from, to)).or_default().push((file, path.at));
            }
        }
    }
    let arrow = |((from, to), places)| Arrow { from, to, places };
    folders.into_iter().map(|(way, folder)| (way, folder.into_iter().map(arrow).collect())).collect()
}

/// Returns a map from the path of each re-export to the path that it refers to.
fn exports<'a>(modules: &Modules<'a>) -> BTreeMap<Way<'a>, Way<'a>> {
    let mut exports = BTreeMap::new();
    for (way, (_, paths)) in modules {
        for path in paths {
            if let Some(name) = path.exported_as
                && let Some(named) = from_root(modules, way, &path.segments)
            {
                exports.insert([way, &[name][..]].concat(), named);
            }
        }
    }
    exports
}

/// Resolves `path`, as written in the module `module_path`, to a path from the crate root. Returns `None` if
/// it refers to another crate.
fn from_root<'a>(modules: &Modules<'a>, way: &[&'a str], path: &[&'a str]) -> Option<Way<'a>> {
    let (first, rest) = path.split_first()?;
    match *first {
        "crate" => Some(rest.to_vec()),
        "self" => Some([way, rest].concat()),
        "super" => {
            let above = path.iter().take_while(|segment| **segment == "super").count();
            Some([way.get(..way.len().checked_sub(above)?)?, &path[above..]].concat())
        }
        child => {
            let is_child = modules.contains_key(&[way, &[child]].concat());
            is_child.then(|| [way, path].concat())
        }
    }
}

/// Returns the module that defines the item `named`, following re-exports.
fn home<'a>(modules: &Modules<'a>, exports: &BTreeMap<Way<'a>, Way<'a>>, mut named: Way<'a>) -> Way<'a> {
    for _ in 0..EXPORTS_MAX {
        let length = (0..=named.len()).rev().find(|length| modules.contains_key(&named[..*length]));
        let length = length.unwrap_or(0);
        let Some(origin) = named.get(..=length).and_then(|name| exports.get(name)) else {
            named.truncate(length);
            return named;
        };
        named = [origin, &named[length + 1..]].concat();
    }
    Way::new()
}

fn too_large(arrows: &[Arrow<'_>]) -> Vec<Violation> {
    let large = circles(arrows).into_iter().filter(|circle| circle.len() > MODULES_MAX);
    large.filter_map(|circle| violation(&circle, arrows)).collect()
}

fn violation(circle: &BTreeSet<&str>, arrows: &[Arrow<'_>]) -> Option<Violation> {
    let is_inside = |arrow: &&Arrow<'_>| circle.contains(arrow.from) && circle.contains(arrow.to);
    let inside: Vec<Arrow<'_>> = arrows.iter().filter(is_inside).cloned().collect();
    // Rank an edge by the largest cycle that remains without it, and then by its number of uses.
    let price = |at: &usize| {
        let others = [&inside[..*at], &inside[at + 1..]].concat();
        let left = circles(&others).iter().map(BTreeSet::len).max().unwrap_or(0);
        (left.max(MODULES_MAX), inside[*at].places.len())
    };
    let cheapest = &inside[(0..inside.len()).min_by_key(price)?];
    let (file, at) = cheapest.places.first()?;
    let modules: Vec<&str> = circle.iter().copied().collect();
    let message = format!(
        "{} modules form a dependency cycle, more than {MODULES_MAX}: {}; the cheapest edge to cut is \
         {} → {} (uses: {})",
        modules.len(),
        modules.join(", "),
        cheapest.from,
        cheapest.to,
        cheapest.places.len()
    );
    Some(file.violation("cycles", *at, message))
}

/// Returns the strongly connected components: the sets of modules that can all reach each other.
fn circles<'a>(arrows: &[Arrow<'a>]) -> Vec<BTreeSet<&'a str>> {
    let mut next: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for arrow in arrows {
        next.entry(arrow.from).or_default().push(arrow.to);
    }
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        next.keys().map(|from| (*from, reached(&next, from))).collect();
    let leads_back = |from: &str, to: &str| reached.get(to).is_some_and(|reached| reached.contains(from));
    let circles: BTreeSet<BTreeSet<&str>> = reached
        .iter()
        .map(|(from, all)| all.iter().copied().filter(|to| leads_back(from, to)).collect())
        .collect();
    circles.into_iter().filter(|circle| !circle.is_empty()).collect()
}

/// Returns the modules that are reachable from `from`. This includes `from` only if it is in a cycle.
fn reached<'a>(next: &BTreeMap<&'a str, Vec<&'a str>>, from: &str) -> BTreeSet<&'a str> {
    let (mut found, mut to_visit) = (BTreeSet::new(), vec![from]);
    while let Some(module) = to_visit.pop() {
        for to in next.get(module).into_iter().flatten() {
            if found.insert(*to) {
                to_visit.push(*to);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::{places, sources};
    use super::*;

    /// Checks a crate that consists of `files`, given as pairs of path and content.
    fn found(files: &[(&str, &str)]) -> Vec<Violation> {
        let files: Vec<(String, String)> =
            files.iter().map(|(file, text)| (format!("crates/a/src/{file}"), (*text).to_owned())).collect();
        let files: Vec<(&str, &str)> =
            files.iter().map(|(file, text)| (file.as_str(), text.as_str())).collect();
        check(&sources(&files))
    }

    /// Checks a chain of six modules, in which `last` is the content of the final one.
    fn ring(last: &str) -> Vec<Violation> {
        found(&[
            ("a.rs", "use crate::b::B;\nuse crate::b::C;"),
            ("b.rs", "use super::c::{self, C};"),
            ("c/mod.rs", "mod inner;"),
            ("c/inner.rs", "fn f() { crate::d::g(); super::super::d::h(); }"),
            ("d.rs", "use crate::{e::E, e::F};"),
            ("e.rs", "fn f(f: super::f::F, g: super::f::G) {}"),
            ("f.rs", last),
        ])
    }

    #[test]
    fn a_circle_of_six_is_found_with_its_cheapest_arrow() {
        let found = ring("//! F.\nuse crate::a::A;");
        assert_eq!(places(&found), ["crates/a/src/f.rs:2"]);
        let message = &found[0].message;
        assert!(message.contains("6 modules") && message.contains("a, b, c, d, e, f"), "{message}");
        assert!(message.contains("f → a (uses: 1)"), "{message}");
    }

    #[test]
    fn a_circle_of_five_passes() {
        assert_eq!(ring("use crate::b::B;"), []);
    }

    #[test]
    fn what_does_not_close_the_circle_is_not_advised() {
        // The edge from `f` to `c` has only one use, but cutting it would leave a cycle of six.
        let found = ring("use crate::a::{A, B};\nuse crate::a::C;\nuse crate::c::C;");
        assert!(!found[0].message.contains("f → c"), "{}", found[0].message);
    }

    #[test]
    fn tests_and_other_crates_close_no_circle() {
        assert_eq!(ring("#[cfg(test)]\nmod tests { use crate::a::A; }"), []);
        assert_eq!(ring("use a::A;"), []);
        assert_eq!(ring("// crate::a::A\nfn f() { \"crate::a::A\"; }"), []);
    }

    #[test]
    fn re_exports_are_followed_to_their_home() {
        let files = |root| {
            [
                ("lib.rs", root),
                ("a.rs", "use crate::b::B;"),
                ("b.rs", "use crate::c::C;"),
                ("c.rs", "use crate::d::D;"),
                ("d.rs", "use crate::e::E;"),
                ("e.rs", "use crate::f::F;"),
                ("f.rs", "use crate::Renamed;"),
            ]
        };
        assert_eq!(found(&files("pub use a::A as Renamed;")).len(), 1);
        assert_eq!(found(&files("pub use other::A as Renamed;")), []);
        assert_eq!(found(&files("pub use b::A as Renamed;")), [], "the cycle has only five modules");
        assert_eq!(found(&files("pub use self::Renamed;")), [], "a self-referential re-export terminates");
    }

    #[test]
    fn circles_of_different_folders_are_apart() {
        let ring = ["a", "b", "c", "d", "e", "f"];
        let text = |at: usize| format!("use super::{}::X;", ring[(at + 1) % ring.len()]);
        let texts: Vec<(String, String)> =
            (0..ring.len()).map(|at| (format!("x/{}.rs", ring[at]), text(at))).collect();
        let mut files: Vec<(&str, &str)> =
            texts.iter().map(|(file, text)| (file.as_str(), text.as_str())).collect();
        assert_eq!(found(&files).len(), 1);
        files[5].0 = "f.rs";
        assert_eq!(found(&files), [], "`f` is in another directory");
    }
}
