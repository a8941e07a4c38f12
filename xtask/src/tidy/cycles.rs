//! Limits the size of dependency cycles among sibling modules, because changing one module of a cycle
//! requires knowing them all.
//!
//! A module has an edge to each sibling that it or one of its submodules refers to. Re-exports are followed
//! to the module that defines the item. Test code is ignored.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use super::paths::{PathRef, referenced_paths};
use super::source::{Source, Sources};

/// The maximum number of modules in a cycle.
const MODULES_MAX: usize = 5;

/// The crates whose top-level modules must not form any cycle. A directory counts as one module, so a cycle
/// through the CLI's `command` would otherwise pass although it ties all commands together.
const LAYERED: &[&str] = &["crates/phalanx-cli"];

/// The maximum number of re-exports to follow to an item's definition.
const EXPORTS_MAX: usize = 8;

/// The path of a module or item from the root of its crate.
type ModulePath<'a> = Vec<&'a str>;

/// The modules of a crate, each with its file and the paths that it refers to.
type Modules<'a> = BTreeMap<ModulePath<'a>, (&'a Source, Vec<PathRef<'a>>)>;

/// A list of locations, each a file and a byte offset.
type Locations<'a> = Vec<(&'a Source, usize)>;

/// A dependency of one module on a sibling, with the locations of the uses.
#[derive(Debug, Clone)]
struct Edge<'a> {
    from: &'a str,
    to: &'a str,
    uses: Locations<'a>,
}

/// Reports the dependency cycles that contain too many modules. Each report names the dependency that is
/// easiest to remove.
pub(super) fn check(sources: &Sources) -> Vec<Violation> {
    let mut crates: BTreeMap<&str, Modules<'_>> = BTreeMap::new();
    for file in sources.files.iter().filter(|file| !file.is_test_file()) {
        if let Some((root, inside)) = file.path.split_once("/src/") {
            let paths =
                referenced_paths(&file.code).into_iter().filter(|named| !file.is_test(named.at)).collect();
            crates.entry(root).or_default().insert(module_path(inside), (file, paths));
        }
    }
    let mut found = Vec::new();
    for (root, modules) in &crates {
        for (parent, edges) in edges(modules) {
            let max = if parent.is_empty() && LAYERED.contains(root) { 0 } else { MODULES_MAX };
            let large = cycles(&edges).into_iter().filter(|cycle| cycle.len() > max);
            found.extend(large.filter_map(|cycle| violation(&cycle, &edges, max)));
        }
    }
    found
}

/// Returns the module path of a file, given its path relative to `src`.
fn module_path(file: &str) -> ModulePath<'_> {
    let mut module_path: ModulePath<'_> = file.trim_end_matches(".rs").split('/').collect();
    if module_path.last() == Some(&"mod") || matches!(module_path[..], ["lib" | "main"]) {
        module_path.pop();
    }
    module_path
}

/// Returns the edges between sibling modules, grouped by parent module.
fn edges<'a>(modules: &Modules<'a>) -> BTreeMap<ModulePath<'a>, Vec<Edge<'a>>> {
    let exports = exports(modules);
    let mut directories: BTreeMap<ModulePath<'a>, BTreeMap<(&'a str, &'a str), Locations<'a>>> =
        BTreeMap::new();
    for (module_path, (file, paths)) in modules {
        for path in paths {
            let Some(named) = from_root(modules, module_path, &path.segments) else { continue };
            let defining_module = defining_module(modules, &exports, named);
            let shared = module_path.iter().zip(&defining_module).take_while(|(a, b)| a == b).count();
            if let (Some(&from), Some(&to)) = (module_path.get(shared), defining_module.get(shared)) {
                let directory = directories.entry(module_path[..shared].to_vec()).or_default();
                directory.entry((from, to)).or_default().push((file, path.at));
            }
        }
    }
    let edge = |((from, to), uses)| Edge { from, to, uses };
    directories
        .into_iter()
        .map(|(module_path, directory)| (module_path, directory.into_iter().map(edge).collect()))
        .collect()
}

/// Returns a map from the path of each re-export to the path that it refers to.
fn exports<'a>(modules: &Modules<'a>) -> BTreeMap<ModulePath<'a>, ModulePath<'a>> {
    let mut exports = BTreeMap::new();
    let mut globs = Vec::new();
    for (module_path, (_, paths)) in modules {
        for path in paths {
            if let Some(name) = path.exported_as
                && let Some(named) = from_root(modules, module_path, &path.segments)
            {
                match named.split_last() {
                    Some((&"*", target)) => globs.push((module_path, target.to_vec())),
                    _ => drop(exports.insert([module_path, &[name][..]].concat(), named)),
                }
            }
        }
    }

    // A glob forwards the re-exports of its module.
    let mut forwarded = BTreeMap::new();
    for (path, origin) in &exports {
        let Some((name, parent)) = path.split_last() else { continue };
        for (module_path, _) in globs.iter().filter(|(_, target)| target == parent) {
            forwarded.insert([&module_path[..], &[*name]].concat(), origin.clone());
        }
    }
    forwarded.extend(exports);
    forwarded
}

/// Resolves `path`, as written in the module `module_path`, to a path from the crate root. Returns `None` if
/// it refers to another crate.
fn from_root<'a>(modules: &Modules<'a>, module_path: &[&'a str], path: &[&'a str]) -> Option<ModulePath<'a>> {
    let (first, rest) = path.split_first()?;
    match *first {
        "crate" => Some(rest.to_vec()),
        "self" => Some([module_path, rest].concat()),
        "super" => {
            let above = path.iter().take_while(|segment| **segment == "super").count();
            Some([module_path.get(..module_path.len().checked_sub(above)?)?, &path[above..]].concat())
        }
        child => {
            let is_child = modules.contains_key(&[module_path, &[child]].concat());
            is_child.then(|| [module_path, path].concat())
        }
    }
}

/// Returns the module that defines the item `named`, following re-exports.
fn defining_module<'a>(
    modules: &Modules<'a>,
    exports: &BTreeMap<ModulePath<'a>, ModulePath<'a>>,
    mut named: ModulePath<'a>,
) -> ModulePath<'a> {
    for _ in 0..EXPORTS_MAX {
        let length = (0..=named.len()).rev().find(|length| modules.contains_key(&named[..*length]));
        let length = length.unwrap_or(0);
        let Some(origin) = named.get(..=length).and_then(|name| exports.get(name)) else {
            named.truncate(length);
            return named;
        };
        named = [origin, &named[length + 1..]].concat();
    }
    ModulePath::new()
}

fn violation(cycle: &BTreeSet<&str>, edges: &[Edge<'_>], max: usize) -> Option<Violation> {
    let is_inside = |edge: &&Edge<'_>| cycle.contains(edge.from) && cycle.contains(edge.to);
    let inside: Vec<Edge<'_>> = edges.iter().filter(is_inside).cloned().collect();
    // Rank an edge by the largest cycle that remains without it, and then by its number of uses.
    let cost = |at: &usize| {
        let others = [&inside[..*at], &inside[at + 1..]].concat();
        let left = cycles(&others).iter().map(BTreeSet::len).max().unwrap_or(0);
        (left.max(max), inside[*at].uses.len())
    };
    let cheapest = &inside[(0..inside.len()).min_by_key(cost)?];
    let (file, at) = cheapest.uses.first()?;
    let modules: Vec<&str> = cycle.iter().copied().collect();
    let message = format!(
        "{} modules form a dependency cycle, more than {max}: {}; the cheapest edge to cut is \
         {} → {} (uses: {})",
        modules.len(),
        modules.join(", "),
        cheapest.from,
        cheapest.to,
        cheapest.uses.len()
    );
    Some(file.violation("cycles", *at, message))
}

/// Returns the strongly connected components: the sets of modules that can all reach each other.
fn cycles<'a>(edges: &[Edge<'a>]) -> Vec<BTreeSet<&'a str>> {
    let mut next: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for edge in edges {
        next.entry(edge.from).or_default().push(edge.to);
    }
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        next.keys().map(|from| (*from, reached(&next, from))).collect();
    let leads_back = |from: &str, to: &str| reached.get(to).is_some_and(|reached| reached.contains(from));
    let cycles: BTreeSet<BTreeSet<&str>> = reached
        .iter()
        .map(|(from, all)| all.iter().copied().filter(|to| leads_back(from, to)).collect())
        .collect();
    cycles.into_iter().filter(|cycle| !cycle.is_empty()).collect()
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
    use super::super::source::tests::{locations, sources};
    use super::*;

    /// Checks a crate that consists of `files`, given as pairs of path and content.
    fn found(files: &[(&str, &str)]) -> Vec<Violation> {
        let files: Vec<(String, String)> =
            files.iter().map(|(file, text)| (format!("crates/a/src/{file}"), (*text).to_owned())).collect();
        let files: Vec<(&str, &str)> =
            files.iter().map(|(file, text)| (file.as_str(), text.as_str())).collect();
        check(&sources(&files))
    }

    /// Runs the check for dependency cycles on six modules, each of which uses the next. `last` is the source
    /// code of the final module.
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
    fn cycle_of_six_is_reported_with_its_cheapest_edge() {
        let found = ring("//! F.\nuse crate::a::A;");
        assert_eq!(locations(&found), ["crates/a/src/f.rs:2"]);
        let message = &found[0].message;
        assert!(message.contains("6 modules") && message.contains("a, b, c, d, e, f"), "{message}");
        assert!(message.contains("f → a (uses: 1)"), "{message}");
    }

    #[test]
    fn command_must_not_import_the_list_of_commands() {
        let root = ("crates/phalanx-cli/src/arguments.rs", "use crate::command::man::{A, B};");
        let command = ("crates/phalanx-cli/src/command/man.rs", "use crate::arguments::Arguments;");
        assert_eq!(locations(&check(&sources(&[root, command]))), [format!("{}:1", command.0)]);
    }

    #[test]
    fn cycle_of_five_passes() {
        assert_eq!(ring("use crate::b::B;"), []);
    }

    #[test]
    fn edge_that_does_not_break_the_cycle_is_not_suggested() {
        // The edge from `f` to `c` has only one use, but cutting it would leave a cycle of six.
        let found = ring("use crate::a::{A, B};\nuse crate::a::C;\nuse crate::c::C;");
        assert!(!found[0].message.contains("f → c"), "{}", found[0].message);
    }

    #[test]
    fn tests_and_other_crates_do_not_close_a_cycle() {
        assert_eq!(ring("#[cfg(test)]\nmod tests { use crate::a::A; }"), []);
        assert_eq!(ring("use a::A;"), []);
        assert_eq!(ring("// crate::a::A\nfn f() { \"crate::a::A\"; }"), []);
    }

    #[test]
    fn re_exports_are_followed_to_the_definition() {
        let files = |root| {
            [
                ("lib.rs", root),
                ("a.rs", "use crate::b::B;"),
                ("b.rs", "use crate::c::C;"),
                ("c.rs", "use crate::d::D;"),
                ("d.rs", "use crate::e::E;"),
                ("e.rs", "use crate::f::F;"),
                ("f.rs", "use crate::Renamed;"),
                ("group.rs", "pub use crate::a::A as Renamed;"),
            ]
        };
        assert_eq!(found(&files("pub use a::A as Renamed;")).len(), 1);
        assert_eq!(found(&files("pub use self::{b::*, group::*};")).len(), 1);
        assert_eq!(found(&files("pub use other::A as Renamed;")), []);
        assert_eq!(found(&files("pub use b::A as Renamed;")), [], "the cycle has only five modules");
        assert_eq!(found(&files("pub use self::Renamed;")), [], "a self-referential re-export terminates");
    }

    #[test]
    fn cycles_are_checked_per_directory() {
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
