//! Checks that `workspace-hack` alone enables the same features as the whole workspace.

use super::Violation;
use crate::Workspace;
use crate::cargo::{self, WORKSPACE_HACK};

pub(super) fn check(workspace: &Workspace) -> Result<Vec<Violation>, String> {
    let tree = |selection: &str| {
        // With a target, cargo lists the dependencies of procedural macros separately, as it builds them.
        let options = "--target host-tuple --prefix depth";
        cargo::tree(workspace, &format!("{selection} {options}"), " {p} [{f}]")
    };
    Ok(compare(&tree("--workspace")?, &tree(&format!("--package {WORKSPACE_HACK}"))?))
}

fn compare(workspace: &str, hack: &str) -> Vec<Violation> {
    let violation = |dependency| Violation {
        rule: "features",
        location: format!("tests/{WORKSPACE_HACK}/Cargo.toml"),
        message: format!("the workspace builds {dependency}; add the dependency or feature that causes this"),
    };
    dependencies(workspace).difference(&dependencies(hack)).map(violation).collect()
}

/// Returns the packages below the roots of a tree, each with its features.
fn dependencies(tree: &str) -> std::collections::BTreeSet<&str> {
    let lines = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once(' '));
    lines.filter(|(depth, _)| *depth != "0").map(|(_, package)| package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_feature_is_reported() {
        let workspace = "0 cli v1 []\n1 tokio v1 [fs,net]\n\n0 hack v1 []\n1 tokio v1 [fs,net] (*)";
        assert_eq!(compare(workspace, "0 hack v1 []\n2 tokio v1 [fs,net]"), []);
        assert!(
            compare(workspace, "0 hack v1 []\n1 tokio v1 [net]")[0].message.contains("tokio v1 [fs,net]")
        );
    }
}
