//! Cargo's metadata about this workspace: its packages, their dependencies and their features.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::cargo::cargo;

/// The workspace, as `cargo metadata --no-deps` describes it.
#[derive(Debug, Deserialize)]
pub(crate) struct Workspace {
    pub(crate) packages: Vec<Package>,
    #[serde(rename = "workspace_root")]
    pub(crate) root: PathBuf,
    #[serde(rename = "target_directory")]
    pub(crate) target: PathBuf,
}

/// One package of the workspace.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) manifest_path: PathBuf,
    pub(crate) dependencies: Vec<Dependency>,
    pub(crate) features: BTreeMap<String, Vec<String>>,
    pub(crate) targets: Vec<Target>,
}

/// A dependency that a manifest declares, for any feature or platform.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    /// `None` for a normal dependency, otherwise `dev` or `build`.
    pub(crate) kind: Option<String>,
}

/// A build target of a package, such as a library or an executable.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) kind: Vec<String>,
    /// Whether `cargo test` builds the target as a test executable.
    pub(crate) test: bool,
    pub(crate) doctest: bool,
}

impl Workspace {
    /// Runs `cargo metadata` for the workspace that contains the current directory.
    pub(crate) fn load() -> Result<Self, String> {
        let output = cargo(Path::new("."))
            .args(["metadata", "--format-version", "1", "--no-deps"])
            .output()
            .map_err(|error| format!("cannot run cargo metadata: {error}"))?;
        if !output.status.success() {
            return Err(format!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
        serde_json::from_slice(&output.stdout)
            .map_err(|error| format!("cannot parse the output of cargo metadata: {error}"))
    }

    /// Returns the library packages under `crates/` in dependency order, from the base crate up.
    pub(crate) fn libraries(&self) -> Vec<&Package> {
        let mut libraries: Vec<&Package> = self
            .packages
            .iter()
            .filter(|package| package.is_library() && self.is_in_crates(package))
            .collect();
        libraries.sort_by_key(|package| (self.internal_depth(package), package.name.clone()));
        libraries
    }

    /// Returns a package's directory relative to the workspace root, with forward slashes.
    pub(crate) fn directory(&self, package: &Package) -> String {
        let directory = package.manifest_path.parent().unwrap_or(&self.root);
        directory.strip_prefix(&self.root).unwrap_or(directory).to_string_lossy().replace('\\', "/")
    }

    /// Returns whether a package is in `crates/`, which holds the released code.
    pub(crate) fn is_in_crates(&self, package: &Package) -> bool {
        self.directory(package).starts_with("crates/")
    }

    /// Returns the length of the longest chain of workspace packages that `package` depends on.
    fn internal_depth(&self, package: &Package) -> usize {
        let below = package.dependencies.iter().filter(|dependency| dependency.kind.is_none());
        below
            .filter_map(|dependency| self.packages.iter().find(|package| package.name == dependency.name))
            .map(|package| 1 + self.internal_depth(package))
            .max()
            .unwrap_or(0)
    }
}

impl Package {
    pub(crate) fn has_tests(&self) -> bool {
        self.targets.iter().any(|target| target.test)
    }

    pub(crate) fn is_library(&self) -> bool {
        self.targets.iter().any(|target| target.kind.iter().any(|kind| kind == "lib"))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a library `name` in `crates/name` of a workspace at `/w`, with normal dependencies.
    pub(crate) fn package(name: &str, dependencies: &[&str]) -> Package {
        Package {
            name: name.to_owned(),
            manifest_path: format!("/w/crates/{name}/Cargo.toml").into(),
            dependencies: dependencies.iter().map(|name| dependency(name, None)).collect(),
            features: BTreeMap::new(),
            targets: vec![Target {
                name: name.to_owned(),
                kind: vec!["lib".to_owned()],
                test: true,
                doctest: true,
            }],
        }
    }

    /// Returns a dependency of the given kind.
    pub(crate) fn dependency(name: &str, kind: Option<&str>) -> Dependency {
        Dependency { name: name.to_owned(), kind: kind.map(str::to_owned) }
    }

    /// Returns a workspace at `/w` with these packages.
    pub(crate) fn workspace(packages: Vec<Package>) -> Workspace {
        Workspace { packages, root: "/w".into(), target: "/w/target".into() }
    }

    #[test]
    fn libraries_are_sorted_by_layer() {
        let mut demo = package("demo", &["top"]);
        demo.manifest_path = "/w/demo/Cargo.toml".into();
        let workspace = workspace(vec![
            package("top", &["left", "serde"]),
            package("left", &["zero"]),
            demo,
            package("zero", &["serde"]),
        ]);
        let names: Vec<&str> = workspace.libraries().iter().map(|package| package.name.as_str()).collect();
        assert_eq!(names, ["zero", "left", "top"]);
    }

    #[test]
    fn metadata_is_parsed() {
        let workspace: Workspace = serde_json::from_str(
            r#"{"packages": [{"name": "a", "manifest_path": "/w/crates/a/Cargo.toml", "id": "path+a",
                 "dependencies": [{"name": "b", "kind": "dev", "optional": false}, {"name": "c", "kind": null}],
                 "features": {"default": ["x"], "x": []}, "targets": [{"kind": ["lib"], "name": "a"}]}],
                "workspace_root": "/w", "target_directory": "/w/target"}"#,
        )
        .expect("the metadata has all required fields");
        let package = &workspace.packages[0];
        assert_eq!(workspace.directory(package), "crates/a");
        assert_eq!(package.dependencies[0].kind.as_deref(), Some("dev"));
        assert_eq!(package.dependencies[1].kind, None);
        assert!(package.is_library());
    }
}
