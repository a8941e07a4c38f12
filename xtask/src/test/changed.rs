//! Finds the packages that the latest edit changed: those with uncommitted changes, or else those that the
//! last commit changed.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command as Process;

use crate::Workspace;
use crate::workspace::Package;

/// Returns the sorted names of the changed packages.
pub(super) fn packages(workspace: &Workspace) -> Result<Vec<String>, String> {
    let root = &workspace.root;
    let mut files = git(root, &["diff", "--name-only", "HEAD"])?;
    files.extend(git(root, &["ls-files", "--others", "--exclude-standard"])?);
    if files.is_empty() {
        files = git(root, &["show", "--name-only", "--format=", "HEAD"])?;
    }
    Ok(packages_containing(workspace, &files))
}

/// Runs git, and returns the lines of its output.
fn git(root: &Path, arguments: &[&str]) -> Result<Vec<String>, String> {
    let output = Process::new("git").arg("-C").arg(root).args(arguments).output();
    let output = output.map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        return Err(format!("git failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

/// The package whose tests check the documentation pages.
const READS_PAGES: &str = "phalanx-cli";

/// Returns the packages that contain `files`. With nested packages, a file belongs to the innermost one.
fn packages_containing(workspace: &Workspace, files: &[String]) -> Vec<String> {
    let owner = |file: &String| {
        if file.starts_with("docs/") || file.ends_with(".md") && !file.contains('/') {
            return workspace.packages.iter().find(|package| package.name == READS_PAGES);
        }
        let is_in = |package: &&Package| Path::new(file).starts_with(workspace.directory(package));
        workspace.packages.iter().filter(is_in).max_by_key(|package| workspace.directory(package).len())
    };
    let names: BTreeSet<&str> = files.iter().filter_map(owner).map(|package| package.name.as_str()).collect();
    names.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    #[test]
    fn file_belongs_to_the_innermost_package() {
        let outer = package("tool", &[]);
        let inner = Package {
            name: "part".to_owned(),
            manifest_path: "/w/crates/tool/part/Cargo.toml".into(),
            ..outer.clone()
        };
        let workspace = workspace(vec![outer, inner, package("other", &[])]);
        let files =
            ["crates/tool/part/src/lib.rs", "crates/tool/README.md", "README.md", "crates/toolbox/a.rs"];
        let files = files.map(str::to_owned);
        assert_eq!(packages_containing(&workspace, &files), ["part", "tool"]);
        assert_eq!(packages_containing(&workspace, &files[2..]), Vec::<String>::new());
    }

    #[test]
    fn documentation_page_belongs_to_the_package_that_tests_it() {
        let workspace = workspace(vec![package(READS_PAGES, &[]), package("other", &[])]);
        for page in ["README.md", "docs/reference/cli.md"] {
            assert_eq!(packages_containing(&workspace, &[page.to_owned()]), [READS_PAGES]);
        }
    }
}
