//! Extracts and builds an earlier version, and runs its examples against the current crates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::Workspace;
use crate::cargo::{cargo, run};
use crate::test::executable::Executable;

/// The examples that serve until they are stopped. They are compiled, but not run.
const SERVER_EXAMPLES: [&str; 2] = ["devices", "resize"];

/// The source and build directories of an earlier Phalanx version. Both are under the workspace's target
/// directory.
#[derive(Debug)]
pub(super) struct Source {
    /// The directory with the version's committed files.
    pub(super) files: PathBuf,
    /// The target directory for building that version.
    target: PathBuf,
}

/// Extracts the files of `revision` from the repository, unless an earlier run has done so.
pub(super) fn source(workspace: &Workspace, revision: &str) -> Result<Source, String> {
    let name = output(git(&workspace.root).args([
        "rev-parse",
        "--verify",
        "--short=12",
        &format!("{revision}^{{commit}}"),
    ]))?;
    let directory = workspace.target.join("compat").join(name.trim());
    let source = Source { files: directory.join("source"), target: directory.join("target") };
    if !source.files.join("Cargo.toml").exists() {
        fs::create_dir_all(&source.files)
            .map_err(|error| format!("cannot create {}: {error}", source.files.display()))?;
        let mut archive = git(&workspace.root)
            .args(["archive", "--format=tar", revision])
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot run git: {error}"))?;
        let packed = archive.stdout.take().ok_or("git archive has no stdout pipe")?;
        run(Command::new("tar").arg("-x").arg("-C").arg(&source.files).stdin(packed))?;
        let status = archive.wait().map_err(|error| format!("cannot wait for git archive: {error}"))?;
        if !status.success() {
            let _ = fs::remove_dir_all(&source.files);
            return Err(format!("git archive of {revision} failed: {status}"));
        }
    }
    Ok(source)
}

impl Source {
    /// Returns the path at which cargo puts this version's `phalanx` executable.
    pub(super) fn program(&self) -> PathBuf {
        self.target.join("debug").join(format!("phalanx{}", std::env::consts::EXE_SUFFIX))
    }

    /// Builds the `phalanx` executable.
    pub(super) fn build_program(&self) -> Result<(), String> {
        run(self.cargo().args(["build", "--locked", "--package", "phalanx-cli"]))
    }

    /// Builds the `phalanx` executable and its tests, with the features that the current test build has.
    pub(super) fn program_tests(&self) -> Result<Executable, String> {
        let selection = "--locked --package phalanx-cli --features docker,otlp --test program";
        Executable::build(self.cargo(), selection)?.pop().ok_or_else(|| "cargo has built no test".to_owned())
    }

    fn cargo(&self) -> Command {
        let mut command = cargo(&self.files);
        command.env("CARGO_TARGET_DIR", &self.target);
        // Earlier versions enable both, which only costs time and space here.
        command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "0");
        command
    }
}

/// Builds the current examples that use features which the CLI lacks. Returns their directory.
pub(super) fn feature_examples(workspace: &Workspace) -> Result<PathBuf, String> {
    let build = "build --workspace --profile test --example delayed_item --example named_task";
    run(cargo(&workspace.root).args(build.split(' ')))?;
    Ok(workspace.target.join("debug/examples"))
}

/// Builds and runs the examples of an earlier version against the current crates. Each must compile unchanged
/// and exit successfully.
pub(super) fn examples(workspace: &Workspace, source: &Source) -> Result<(), String> {
    let directory = workspace.target.join("compat/examples");
    // An earlier run may have left the examples of another version.
    let _ = fs::remove_dir_all(&directory);
    copy(&source.files.join("examples"), &directory.join("examples"))?;
    let read = |path: PathBuf| {
        fs::read_to_string(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))
    };
    let write = |name: &str, text: String| {
        fs::write(directory.join(name), text)
            .map_err(|error| format!("cannot write {name} for the examples: {error}"))
    };
    write("Cargo.toml", manifest(&read(source.files.join("Cargo.toml"))?, &workspace.root))?;
    write("Cargo.lock", read(workspace.root.join("Cargo.lock"))?)?;
    run(cargo(&directory)
        .args(["build", "--package", "examples", "--bins", "--target-dir"])
        .arg(&workspace.target))?;
    let names = programs(&directory.join("examples"))?;
    for name in names.into_iter().filter(|name| !SERVER_EXAMPLES.contains(&name.as_str())) {
        println!("    {name}");
        let program = workspace.target.join("debug").join(&name);
        run(Command::new(program).stdin(Stdio::null()).stdout(Stdio::null()))?;
    }
    Ok(())
}

/// Rewrites the earlier version's workspace manifest so that the examples are its only member. It keeps their
/// dependencies and features, but points the paths at the current crates under `root`.
fn manifest(old: &str, root: &Path) -> String {
    let line = |line: &str| match line {
        line if line.starts_with("members = ") => "members = [\"examples\"]".to_owned(),
        line if line.starts_with("exclude = ") => String::new(),
        line if line.contains("path = \"") => {
            without_version(line).replace("path = \"", &format!("path = \"{}/", root.display()))
        }
        line => line.to_owned(),
    };
    old.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// Removes the version from a dependency that also has a path, because a release pins its crates to its own version.
fn without_version(line: &str) -> String {
    let Some((before, rest)) = line.split_once(", version = \"") else { return line.to_owned() };
    let after = rest.split_once('"').map_or("", |(_, after)| after);
    format!("{before}{after}")
}

/// Returns the sorted names of the examples in `directory`.
fn programs(directory: &Path) -> Result<Vec<String>, String> {
    let entries =
        fs::read_dir(directory).map_err(|error| format!("cannot read {}: {error}", directory.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let sources = paths.filter(|path| path.extension().is_some_and(|extension| extension == "rs"));
    let mut names: Vec<String> =
        sources.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect();
    names.sort();
    Ok(names)
}

fn copy(from: &Path, to: &Path) -> Result<(), String> {
    fs::create_dir_all(to).map_err(|error| format!("cannot create {}: {error}", to.display()))?;
    run(Command::new("cp").arg("-R").arg(from.join(".")).arg(to))
}

fn git(directory: &Path) -> Command {
    let mut command = Command::new("git");
    command.arg("-C").arg(directory);
    command
}

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_has_only_the_examples_and_uses_the_current_crates() {
        let old = "[workspace]\nmembers = [\"crates/*\", \"xtask\"]\nexclude = [\"fuzz\"]\n[workspace.dependencies]\nphalanx = { path = \"crates/phalanx\", version = \"=0.1.15\" }";
        let expected = "[workspace]\nmembers = [\"examples\"]\n\n[workspace.dependencies]\nphalanx = { path = \"/w/crates/phalanx\" }";
        assert_eq!(manifest(old, Path::new("/w")), expected);
    }
}
