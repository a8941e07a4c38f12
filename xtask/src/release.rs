//! `cargo xtask release`: builds the release archive, its software bill of materials, and the checksums of
//! both.
//!
//! The build is reproducible: the same commit and compiler produce the same bytes in any directory, so others
//! can verify a release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::cargo;

/// The package and the executable that are released.
const PACKAGE: &str = "phalanx-cli";
const PROGRAM: &str = "phalanx";

/// The default cargo profile of a release.
const PROFILE: &str = "dist";

/// The files and directories that are packed with the executable, relative to the workspace root.
const EXTRA_FILES: [&str; 4] = ["LICENSE-APACHE", "LICENSE-MIT", "README.md", "deploy"];

/// The required cargo subcommands and their packages. They produce the dependency lists that users audit a
/// release with.
const TOOLS: [(&str, &str); 2] = [("auditable", "cargo-auditable"), ("cyclonedx", "cargo-cyclonedx")];

/// The inputs of a release build.
struct Release {
    workspace: Workspace,
    profile: String,
    version: String,
    /// The target triple.
    target: String,
    /// The commit time in seconds since the Unix epoch. It is used as the timestamp of all files.
    time: String,
}

/// Builds a release into `target/release-VERSION`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let profile = match arguments {
        [] => PROFILE,
        [option, profile] if option == "--profile" => profile,
        _ => return Err("usage: cargo xtask release [--profile PROFILE]".to_owned()),
    };
    let workspace = Workspace::load()?;
    for (command, package) in TOOLS {
        stdout_of(cargo(&workspace.root).args([command, "--help"]))
            .map_err(|_| format!("{package} is not installed: run `cargo install --locked {package}`"))?;
    }
    if !git(&workspace.root, &["status", "--porcelain"])?.is_empty() {
        return Err(
            "the working tree has uncommitted changes: commit them before building a release".to_owned()
        );
    }
    let time = git(&workspace.root, &["log", "-1", "--format=%ct"])?;
    let release = Release {
        profile: profile.to_owned(),
        version: version(&workspace)?,
        target: host(&workspace.root)?,
        time,
        workspace,
    };
    let directory = release.workspace.target.join(format!("release-{}", release.version));
    // Remove the output of an earlier run.
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory)
        .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    let program = release.build()?;
    let sbom = release.write_sbom(&directory)?;
    let archive = release.pack(&program, &directory)?;
    let sums = stdout_of(Command::new("sha256sum").args([&archive, &sbom]).current_dir(&directory))?;
    fs::write(directory.join("SHA256SUMS"), &sums)
        .map_err(|error| format!("cannot write SHA256SUMS: {error}"))?;
    print!("{sums}");
    println!("{}", directory.display());
    Ok(ExitCode::SUCCESS)
}

impl Release {
    /// Builds the executable with an embedded list of its crates, which `cargo audit bin` reads.
    fn build(&self) -> Result<PathBuf, String> {
        let mut command = cargo(&self.workspace.root);
        command.args(["auditable", "build", "--locked", "--package", PACKAGE, "--profile", &self.profile]);
        command.env("SOURCE_DATE_EPOCH", &self.time).env("RUSTFLAGS", self.flags());
        let name = self.profile.to_uppercase().replace('-', "_");
        command.env(format!("CARGO_PROFILE_{name}_STRIP"), "symbols");
        run_command(&mut command)?;
        // Cargo puts the output of the `dev` profile in `debug`.
        let directory = if self.profile == "dev" { "debug" } else { &self.profile };
        Ok(self.workspace.target.join(directory).join(PROGRAM))
    }

    /// Returns the compiler flags that replace this machine's paths, which would otherwise appear in the
    /// executable's messages.
    fn flags(&self) -> String {
        let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
        let registry = std::env::var_os("CARGO_HOME").map_or_else(|| home.join(".cargo"), PathBuf::from);
        let builds = std::env::var_os("CARGO_BUILD_BUILD_DIR").map(PathBuf::from);
        // If several prefixes match, rustc uses the last one.
        let prefixes = [(registry, "/cargo"), (self.workspace.root.clone(), "/phalanx")];
        let build_directories = [Some(self.workspace.target.clone()), builds];
        let prefixes =
            prefixes.into_iter().chain(build_directories.into_iter().flatten().map(|path| (path, "/build")));
        prefixes.map(|(from, to)| format!("--remap-path-prefix={}={to} ", from.display())).collect()
    }

    /// Writes the CycloneDX bill of materials to `directory`, and returns its file name.
    fn write_sbom(&self, directory: &Path) -> Result<String, String> {
        let package = self.workspace.packages.iter().find(|package| package.name == PACKAGE);
        let manifest = &package.ok_or("cannot find the phalanx-cli package in the workspace")?.manifest_path;
        let name = format!("{PROGRAM}-{}.cdx", self.version);
        let mut command = cargo(&self.workspace.root);
        command.args([
            "cyclonedx",
            "--format",
            "json",
            "--target",
            &self.target,
            "--override-filename",
            &name,
        ]);
        run_command(command.arg("--manifest-path").arg(manifest).env("SOURCE_DATE_EPOCH", &self.time))?;
        let name = format!("{name}.json");
        // cargo-cyclonedx writes a file next to the manifest of every workspace package that the CLI depends
        // on.
        for package in &self.workspace.packages {
            let written = package.manifest_path.with_file_name(&name);
            if package.name == PACKAGE {
                let failed = |error| format!("cannot copy {name}: {error}");
                let sbom = fs::read_to_string(&written).map_err(failed)?;
                // Replace the local paths by which the file identifies the workspace's crates.
                let sbom = sbom.replace(&*self.workspace.root.to_string_lossy(), "/phalanx");
                fs::write(directory.join(&name), sbom).map_err(failed)?;
            }
            // Ignore the error for a package for which no file was written.
            let _ = fs::remove_file(written);
        }
        Ok(name)
    }

    /// Packs the executable and the extra files, and returns the archive's name. File order, owners and times
    /// are fixed, so that the archive is reproducible.
    fn pack(&self, program: &Path, directory: &Path) -> Result<String, String> {
        let name = format!("{PROGRAM}-{}-{}", self.version, self.target);
        let archive = format!("{name}.tar.gz");
        let mut command = Command::new("tar");
        command.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"]);
        command.args([format!("--mtime=@{}", self.time), format!("--transform=s,^,{name}/,")]);
        command.args(["--use-compress-program=gzip -n", "--create", "--file"]).arg(directory.join(&archive));
        command.arg("--directory").arg(program.parent().unwrap_or(program)).arg(PROGRAM);
        run_command(command.arg("--directory").arg(&self.workspace.root).args(EXTRA_FILES))?;
        Ok(archive)
    }
}

fn version(workspace: &Workspace) -> Result<String, String> {
    let output = stdout_of(cargo(&workspace.root).args(["pkgid", "--package", PACKAGE]))?;
    let version = output.trim().rsplit(['#', '@']).next().unwrap_or_default();
    Ok(version.to_owned())
}

/// Returns the host's target triple, as reported by rustc.
fn host(root: &Path) -> Result<String, String> {
    let output = stdout_of(Command::new("rustc").arg("-vV").current_dir(root))?;
    let host = output.lines().find_map(|line| line.strip_prefix("host: "));
    host.map(str::to_owned)
        .ok_or_else(|| "cannot find the host triple in the output of `rustc -vV`".to_owned())
}

fn git(root: &Path, arguments: &[&str]) -> Result<String, String> {
    Ok(stdout_of(Command::new("git").arg("-C").arg(root).args(arguments))?.trim().to_owned())
}

/// Runs a command without capturing its output.
fn run_command(command: &mut Command) -> Result<(), String> {
    let status = command.status().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("{command:?} failed: {status}")) }
}

/// Runs a command, and returns its stdout.
fn stdout_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
