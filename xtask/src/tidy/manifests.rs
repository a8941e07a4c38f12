//! Checks that all packages follow the same conventions for their directory name, README, licence and lints.

use std::fs;

use super::Violation;
use crate::Workspace;

/// The manifest keys that every package must inherit from the workspace, each with the reason.
const INHERITED: &[(&str, &str)] = &[
    ("license", "all packages have the same licence"),
    ("rust-version", "all packages support the same compiler version"),
];

/// The facts about a package that this rule checks.
#[derive(Debug)]
struct Layout<'a> {
    name: &'a str,
    directory: &'a str,
    is_in_crates: bool,
    manifest: &'a str,
    has_readme: bool,
}

/// Reports the packages that deviate from the conventions.
pub(super) fn check(workspace: &Workspace) -> Result<Vec<Violation>, String> {
    let mut found = Vec::new();
    for package in &workspace.packages {
        let path = &package.manifest_path;
        let manifest =
            fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        found.extend(check_package(&Layout {
            name: &package.name,
            directory: &workspace.directory(package),
            is_in_crates: workspace.is_in_crates(package),
            manifest: &manifest,
            has_readme: path.with_file_name("README.md").exists(),
        }));
    }
    Ok(found)
}

fn check_package(package: &Layout<'_>) -> Vec<Violation> {
    let mut messages = Vec::new();
    if package.directory.rsplit('/').next() != Some(package.name) {
        messages.push(format!("the package is called {:?}: rename its directory to match", package.name));
    }
    if package.is_in_crates && !package.has_readme {
        messages
            .push("README.md is missing: describe what the crate is for, with a runnable example".to_owned());
    }
    if package.is_in_crates && value(package.manifest, "package", "description").is_none() {
        messages.push("`description` is missing: describe what the crate is for in one line".to_owned());
    }
    for &(key, why) in INHERITED {
        if !is_inherited(package.manifest, "package", key) {
            messages.push(format!("`{key}.workspace = true` is missing: {why}"));
        }
    }
    let is_published = is_inherited(package.manifest, "package", "publish");
    match package.is_in_crates {
        true if !is_published => {
            messages.push(
                "`publish.workspace = true` is missing: all released crates share this setting".to_owned(),
            );
        }
        false if value(package.manifest, "package", "publish") != Some("false") => {
            messages
                .push("`publish = false` is missing: only the packages in crates/ are released".to_owned());
        }
        _ => {}
    }
    // A package cannot both inherit lints and allow one, and this one has no code besides its unused dependencies.
    let has_code = package.name != "workspace-hack";
    if has_code && value(package.manifest, "lints", "workspace") != Some("true") {
        messages.push("`[lints] workspace = true` is missing: all packages use the same lints".to_owned());
    }
    let location = format!("{}/Cargo.toml", package.directory);
    let violation = |message| Violation { rule: "manifests", location: location.clone(), message };
    messages.into_iter().map(violation).collect()
}

/// Returns whether `key` in `section` is inherited from the workspace, in either dotted or inline table
/// syntax.
fn is_inherited(manifest: &str, section: &str, key: &str) -> bool {
    let inline = value(manifest, section, key).map(|value| value.replace(' ', ""));
    value(manifest, section, &format!("{key}.workspace")) == Some("true")
        || inline.as_deref() == Some("{workspace=true}")
}

/// Returns the unparsed value of `key` in `section` of a manifest.
fn value<'a>(manifest: &'a str, section: &str, key: &str) -> Option<&'a str> {
    let header = format!("[{section}]");
    let lines = manifest.lines().map(str::trim).skip_while(|line| *line != header).skip(1);
    let mut pairs = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "[package]\nname = \"a\"\ndescription = \"An a\"\nlicense.workspace = true\n\
                        publish = { workspace = true }\nrust-version.workspace = true\n\n[lints]\nworkspace = true\n";

    fn layout<'a>(directory: &'a str, manifest: &'a str) -> Layout<'a> {
        Layout {
            name: "a",
            directory,
            is_in_crates: directory.starts_with("crates/"),
            manifest,
            has_readme: true,
        }
    }

    fn messages(package: &Layout<'_>) -> Vec<String> {
        check_package(package).into_iter().map(|violation| violation.message).collect()
    }

    #[test]
    fn conforming_package_passes() {
        assert_eq!(messages(&layout("crates/a", GOOD)), Vec::<String>::new());
    }

    #[test]
    fn mismatched_directory_name_is_reported() {
        assert!(messages(&layout("crates/b", GOOD))[0].contains("rename its directory"));
        assert!(messages(&layout("tools/b", GOOD))[0].contains("rename its directory"));
    }

    #[test]
    fn only_packages_in_crates_may_be_published() {
        let private = GOOD.replace("{ workspace = true }", "false");
        assert_eq!(messages(&layout("tools/a", &private)), Vec::<String>::new());
        assert!(messages(&layout("tools/a", GOOD))[0].contains("publish = false"));
        assert!(messages(&layout("crates/a", &private))[0].contains("publish.workspace"));
    }

    #[test]
    fn missing_readme_is_reported() {
        let package = Layout { has_readme: false, ..layout("crates/a", GOOD) };
        assert!(messages(&package)[0].contains("README.md"));
        let private = GOOD.replace("{ workspace = true }", "false");
        assert!(messages(&Layout { is_in_crates: false, manifest: &private, ..package }).is_empty());
    }

    #[test]
    fn each_missing_manifest_key_is_reported() {
        for line in GOOD.lines().filter(|line| line.contains("workspace") || line.contains("description")) {
            let without: String =
                GOOD.lines().filter(|other| *other != line).map(|line| line.to_owned() + "\n").collect();
            assert_eq!(messages(&layout("crates/a", &without)).len(), 1, "without {line}");
        }
    }

    #[test]
    fn values_that_are_not_inherited_are_reported() {
        let own = GOOD.replace("license.workspace = true", "license = \"MIT\"");
        assert!(messages(&layout("crates/a", &own))[0].contains("license"));
        let elsewhere = GOOD.replace("[lints]", "[lints.rust]");
        assert!(messages(&layout("crates/a", &elsewhere))[0].contains("lints"));
    }
}
