//! Finds the parts of the project that the latest edit changed: those with uncommitted changes, or else those
//! that the last commit changed.

use std::fmt;
use std::path::Path;
use std::process::Command as Process;

use crate::Workspace;
use crate::workspace::Package;

/// A changed part of the project that has its own tests.
#[derive(Debug)]
pub(super) enum Change<'a> {
    Package(&'a Package),
    Manual,
    Python,
}

impl<'a> Change<'a> {
    /// Treats the package `name` as changed.
    pub(super) fn named(workspace: &'a Workspace, name: &str) -> Result<Self, String> {
        let package = workspace.packages.iter().find(|package| package.name == name);
        package.map(Self::Package).ok_or_else(|| {
            let names: Vec<&str> = workspace.packages.iter().map(|package| package.name.as_str()).collect();
            format!("unknown package {name:?}; the packages are {}", names.join(", "))
        })
    }

    pub(super) fn package(&self) -> Option<&'a Package> {
        if let Self::Package(package) = self { Some(package) } else { None }
    }
}

impl fmt::Display for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Package(package) => &package.name,
            Self::Manual => "manual",
            Self::Python => "python",
        })
    }
}

/// Returns the changed parts, sorted by name.
pub(super) fn find(workspace: &Workspace) -> Result<Vec<Change<'_>>, String> {
    let root = &workspace.root;
    let mut files = git(root, &["diff", "--no-renames", "--name-only", "HEAD"])?;
    files.extend(git(root, &["ls-files", "--others", "--exclude-standard"])?);
    if files.is_empty() {
        files = git(root, &["show", "--no-renames", "--name-only", "--format=", "HEAD"])?;
    }
    Ok(containing(workspace, &files))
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

/// Returns the parts that contain `files`. With nested packages, a file belongs to the innermost one.
fn containing<'a>(workspace: &'a Workspace, files: &[String]) -> Vec<Change<'a>> {
    let owner = |file: &String| {
        if file.starts_with("docs/") || file.ends_with(".md") && !file.contains('/') {
            return Some(Change::Manual);
        }
        if file.starts_with("crates/phalanx-python/") || file == "pyproject.toml" {
            return Some(Change::Python);
        }
        let is_in = |package: &&Package| Path::new(file).starts_with(workspace.directory(package));
        let packages = workspace.packages.iter().filter(is_in);
        packages.max_by_key(|package| workspace.directory(package).len()).map(Change::Package)
    };
    let mut changes: Vec<_> = files.iter().filter_map(owner).collect();
    changes.sort_by_key(Change::to_string);
    changes.dedup_by_key(|change| change.to_string());
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::tests::{package, workspace};

    fn names(workspace: &Workspace, files: &str) -> Vec<String> {
        let files: Vec<String> = files.split(' ').map(str::to_owned).collect();
        containing(workspace, &files).iter().map(Change::to_string).collect()
    }

    #[test]
    fn file_belongs_to_the_innermost_package() {
        let outer = package("tool", &[]);
        let inner = Package {
            name: "part".to_owned(),
            manifest_path: "/w/crates/tool/part/Cargo.toml".into(),
            ..outer.clone()
        };
        let workspace = workspace(vec![outer, inner, package("other", &[])]);
        assert_eq!(names(&workspace, "crates/tool/part/src/lib.rs crates/tool/README.md"), ["part", "tool"]);
        assert_eq!(names(&workspace, "crates/toolbox/a.rs"), Vec::<String>::new());
    }

    #[test]
    fn pages_and_python_files_have_their_own_tests() {
        let workspace = workspace(vec![package("other", &[])]);
        assert_eq!(names(&workspace, "README.md"), ["manual"]);
        assert_eq!(names(&workspace, "docs/a.md crates/phalanx-python/a.py docs/b.md"), ["manual", "python"]);
    }
}
