//! Checks that the CLI enables the framework's default features when it is built alone, as users build it.
//!
//! The workspace depends on `phalanx` without default features. A workspace-wide build would hide a missing
//! feature, because other packages enable it.

use super::Violation;
use crate::Workspace;
use crate::cargo::cargo;

/// The package of the CLI.
const PROGRAM: &str = "phalanx-cli";

/// The framework feature that the CLI needs: the resolver for DNS service records.
const FEATURE: &str = "dns";

/// Reports a violation if building the CLI package on its own does not enable the Cargo feature `FEATURE` of
/// `phalanx`.
pub(super) fn check(workspace: &Workspace) -> Result<Option<Violation>, String> {
    let Some(package) = workspace.packages.iter().find(|package| package.name == PROGRAM) else {
        return Ok(None);
    };
    let mut command = cargo(&workspace.root);
    command.args([
        "tree",
        "--package",
        PROGRAM,
        "--edges",
        "normal",
        "--prefix",
        "none",
        "--format",
        "{p} | {f}",
    ]);
    let output = command.output().map_err(|error| format!("cannot run cargo tree: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "cargo tree failed for {PROGRAM}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    let message = format!(
        "`{PROGRAM}` lacks the `{FEATURE}` feature of phalanx when it is built alone: enable it in this \
         manifest"
    );
    let location = format!("{}/Cargo.toml", workspace.directory(package));
    let is_enabled = has_feature(&String::from_utf8_lossy(&output.stdout));
    Ok((!is_enabled).then_some(Violation { rule: "program", location, message }))
}

/// Returns whether the output of `cargo tree` lists `phalanx` with `FEATURE` enabled.
fn has_feature(tree: &str) -> bool {
    let framework = tree.lines().find(|line| line.starts_with("phalanx v"));
    let features = framework.and_then(|line| line.split_once(" | ")).map(|(_, features)| features);
    features.is_some_and(|features| features.trim_end_matches(" (*)").split(',').any(|name| name == FEATURE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_feature_is_detected() {
        assert!(has_feature("phalanx-cli v1 | default\nphalanx v1 (/w) | default,dns\n"));
        assert!(has_feature("phalanx v1 (/w) | dns (*)\n"));
        assert!(!has_feature("phalanx-cli v1 | dns\nphalanx v1 (/w) | \n"));
        assert!(!has_feature(""));
    }
}
