//! Lists the crates in the executable: as a software bill of materials, and with their licence texts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::{PACKAGE, PROGRAM, Release, files, stdout_of};
use crate::cargo::cargo;

const INTRODUCTION: &str = "The phalanx executable contains the Rust crates listed below. Their source code \
    is available,\nunmodified, from the Rust package registry under these names and versions. The licence \
    texts and\nnotices that the crates include follow the list.\n\n";

/// The part of the output of `cargo metadata` that describes licences.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Crate>,
}

#[derive(Deserialize)]
struct Crate {
    name: String,
    version: String,
    license: Option<String>,
    /// `None` for a crate of this workspace.
    source: Option<String>,
    manifest_path: PathBuf,
}

/// Writes the CycloneDX bill of materials to the release's output directory, and returns its file name.
pub(super) fn write_sbom(release: &Release) -> Result<String, String> {
    let workspace = &release.workspace;
    let package = workspace.packages.iter().find(|package| package.name == PACKAGE);
    let manifest = &package.ok_or("cannot find the phalanx-cli package in the workspace")?.manifest_path;
    let target = release.architecture.target();
    let stem = format!("{PROGRAM}-{}-{target}.cdx", release.version);
    let name = format!("{stem}.json");
    let mut command = cargo(&workspace.root);
    command.args(["cyclonedx", "--format", "json", "--all-features", "--target", &target]);
    command.args(["--override-filename", &stem, "--manifest-path"]).arg(manifest);
    let sbom = stdout_of(command.env("SOURCE_DATE_EPOCH", &release.time))
        .and_then(|_| files::read(&manifest.with_file_name(&name)));
    // cargo-cyclonedx writes a file next to every manifest of the workspace, or to some of them if it fails.
    for package in &workspace.packages {
        let _ = fs::remove_file(package.manifest_path.with_file_name(&name));
    }
    // Replace the local paths by which the file identifies the workspace's crates.
    files::write(
        &release.output.join(&name),
        &sbom?.replace(&*workspace.root.to_string_lossy(), "/phalanx"),
    )?;
    Ok(name)
}

/// Returns the list of third-party crates, followed by each distinct licence text once. Most of these
/// licences require their text to accompany the executable.
pub(super) fn licences(release: &Release) -> Result<String, String> {
    let query = |line: &str| {
        stdout_of(cargo(&release.workspace.root).args(line.split(' ')).args(["--locked", "--all-features"]))
    };
    let target = release.architecture.target();
    let tree = query(&format!(
        "tree --package {PACKAGE} --target {target} --edges normal,no-proc-macro --prefix none"
    ))?;
    let linked: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(" (").next()).collect();
    let metadata = query(&format!("metadata --format-version 1 --filter-platform {target}"))?;
    let metadata: Metadata = serde_json::from_str(&metadata)
        .map_err(|error| format!("cannot parse the output of cargo metadata: {error}"))?;
    let mut document = INTRODUCTION.to_owned();
    let mut texts = BTreeMap::<String, BTreeSet<&str>>::new();
    for package in metadata.packages.iter().filter(|package| package.source.is_some()) {
        let Some(&id) = linked.get(format!("{} v{}", package.name, package.version).as_str()) else {
            continue;
        };
        document += &format!("{id}: {}\n", package.license.as_deref().unwrap_or("see below"));
        let directory = package.manifest_path.with_file_name("");
        // Subdirectories hold the licences of bundled C code.
        for path in files::list(&directory)?.iter().filter(|path| is_licence(path)) {
            let text = files::read(&directory.join(path))?.replace('\r', "");
            texts.entry(text.trim_matches('\n').to_owned()).or_default().insert(id);
        }
    }
    for (text, crates) in texts {
        document += &format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), Vec::from_iter(crates).join("\n"));
    }
    Ok(document)
}

fn is_licence(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let starts = ["license", "licence", "copying", "copyright", "notice"];
    starts.iter().any(|start| name.starts_with(start)) && !name.ends_with(".rs")
}
