//! Checks that the core crates need no async runtime: without default features, they must not depend on
//! tokio.

use super::Violation;
use crate::Workspace;
use crate::cargo;

/// The crates whose cores must work with any async runtime, or with none.
const CRATES: &[&str] = &["phalanx-base", "phalanx-membership", "phalanx-placement", "phalanx-jobs"];

/// The async runtime that the crates in `CRATES` must not depend on.
const RUNTIME: &str = "tokio";

/// Reports the crates in `CRATES` that have the runtime among their normal dependencies.
pub(super) fn check(workspace: &Workspace) -> Result<Vec<Violation>, String> {
    let mut found = Vec::new();
    for &name in CRATES {
        if let Some(package) = workspace.packages.iter().find(|package| package.name == name) {
            found.extend(check_tree(&workspace.directory(package), &tree(workspace, name)?));
        }
    }
    Ok(found)
}

/// Returns a package's dependency tree without default features, for all platforms. Each line has the form
/// `depth name version …`.
fn tree(workspace: &Workspace, name: &str) -> Result<String, String> {
    let options = "--no-default-features --edges normal --target all --prefix depth";
    cargo::tree(workspace, &format!("--package {name} {options}"), " {p}")
}

fn check_tree(directory: &str, tree: &str) -> Option<Violation> {
    let chain = chain_to(RUNTIME, tree)?;
    let message = format!("{RUNTIME} is a dependency even without default features: {}", chain.join(" → "));
    Some(Violation { rule: "runtime-free", location: format!("{directory}/Cargo.toml"), message })
}

/// Returns the chain of dependencies from the root of `tree` to the first package named `wanted`.
fn chain_to<'a>(wanted: &str, tree: &'a str) -> Option<Vec<&'a str>> {
    let mut chain: Vec<&str> = Vec::new();
    for line in tree.lines() {
        let mut fields = line.split_whitespace();
        let (Some(depth), Some(name)) = (fields.next().and_then(|depth| depth.parse().ok()), fields.next())
        else {
            continue;
        };
        chain.truncate(depth);
        chain.push(name);
        if name == wanted {
            return Some(chain);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtime_dependency_is_reported_with_its_chain() {
        let tree = "0 jobs v1 (/p)\n1 bytes v1\n1 channel v2\n2 tokio-util v1\n3 tokio v1.4\n";
        let found = check_tree("crates/jobs", tree).expect("the tree contains tokio");
        assert_eq!(found.location, "crates/jobs/Cargo.toml");
        assert!(found.message.ends_with("jobs → channel → tokio-util → tokio"), "{}", found.message);
    }

    #[test]
    fn other_packages_pass() {
        assert_eq!(check_tree("crates/jobs", "0 jobs v1\n1 tokio-util v1\n1 bytes v1 (*)\n"), None);
    }

    #[test]
    fn real_cargo_tree_output_is_parsed() {
        let workspace = Workspace::load().expect("the tests run inside the workspace");
        let tree = tree(&workspace, "phalanx-base").expect("cargo tree succeeds");
        assert_eq!(chain_to("humantime", &tree), Some(vec!["phalanx-base", "humantime"]));
        assert_eq!(chain_to(RUNTIME, &tree), None);
    }
}
