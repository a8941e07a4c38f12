//! Compiles for other systems than this machine's: an older glibc, another architecture, or macOS.
//!
//! zig is the C compiler and the linker, because it includes the headers and the symbol versions of those systems.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{self, cargo, without_package_variables};

/// Exact versions keep a release reproducible.
const ZIG_PACKAGES: [&str; 2] = ["ziglang==0.15.2", "cargo-zigbuild==0.24.1"];

const RUST_VERSION: &str = env!("CARGO_PKG_RUST_VERSION");

pub(crate) const MACOS: &str = "aarch64-apple-darwin";

/// The tools that compile for one target. They are installed below `target/cross`.
pub(crate) struct Toolchain {
    root: PathBuf,
    /// The directory with `cargo-zigbuild`, and with the Python that runs zig.
    zig: PathBuf,
    /// The directory with a `cargo` and a `rustc` that build the standard library from its source. They are needed if
    /// the current toolchain lacks the target.
    rust: Option<PathBuf>,
}

impl Toolchain {
    pub(crate) fn install(workspace: &Workspace, target: &str) -> Result<Self, String> {
        let zig = install_zig(&workspace.target.join("cross/zig"))
            .map_err(|error| format!("cannot install zig, which needs python3 with venv and pip: {error}"))?;

        let mut rust = None;
        if !has_standard_library(target) {
            rust = Some(install_rust(&rust_prefix(workspace)).map_err(|error| {
                format!("cannot compile for {target}: run `rustup target add {target}`. Installing Rust {RUST_VERSION} with micromamba failed: {error}")
            })?);
        }
        Ok(Self { root: workspace.root.clone(), zig, rust })
    }

    /// Returns a cargo that has the subcommand `zigbuild`.
    pub(crate) fn cargo(&self) -> Command {
        match &self.rust {
            Some(rust) => self.configure(Command::new(rust.join("cargo"))),
            None => self.configure(cargo(&self.root)),
        }
    }

    fn configure(&self, mut command: Command) -> Command {
        let mut path = self.zig.clone().into_os_string();
        path.push(":");
        path.push(env::var_os("PATH").unwrap_or_default());
        without_package_variables(&mut command).current_dir(&self.root).env("PATH", path);

        if let Some(rust) = &self.rust {
            command.env("CARGO", rust.join("cargo")).env("RUSTC", rust.join("rustc"));
            command.env("RUSTC_BOOTSTRAP", "1").env("CARGO_UNSTABLE_BUILD_STD", "std,panic_abort");
            // `cargo run` lists its own toolchain's libraries there, from which rustc would derive its sysroot.
            command.env_remove("LD_LIBRARY_PATH");
        }
        command
    }
}

/// `cargo xtask check-macos`: type-checks the CLI and the facade. Linking them would need Apple's frameworks.
pub(crate) fn check_macos(arguments: &[String]) -> Result<ExitCode, String> {
    if !arguments.is_empty() {
        return Err("usage: cargo xtask check-macos".to_owned());
    }
    let toolchain = Toolchain::install(&Workspace::load()?, MACOS)?;

    // The first set is that of the README's install command.
    for features in ["phalanx-cli/docker", ""] {
        let mut command = toolchain.configure(Command::new(toolchain.zig.join("cargo-zigbuild")));
        command.args(["check", "--locked", "--target", MACOS, "--features", features]);
        cargo::run(command.args(["--package", "phalanx-cli", "--package", "phalanx"]))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns why this machine cannot get a toolchain for `target`, if that is known without installing anything.
pub(crate) fn missing_prerequisite(workspace: &Workspace, target: &str) -> Option<String> {
    let succeeds = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
    if !succeeds(Command::new("python3").args(["-c", "import ensurepip"])) {
        return Some("zig cannot be installed (it needs python3 with venv and pip)".to_owned());
    }

    // conda-forge may not have this version of Rust yet.
    let can_install_rust = || {
        let prefix = rust_prefix(workspace);
        has_rust_source(&prefix) || succeeds(create_rust(&prefix).arg("--dry-run"))
    };
    if !has_standard_library(target) && !can_install_rust() {
        return Some(format!("the target is missing (rustup target add {target})"));
    }
    None
}

fn has_standard_library(target: &str) -> bool {
    let output = Command::new("rustc").args(["--print", "target-libdir", "--target", target]).output();
    output.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir())
}

fn install_zig(environment: &Path) -> Result<PathBuf, String> {
    let programs = environment.join("bin");
    if !programs.join("pip").exists() {
        cargo::run(Command::new("python3").args(["-m", "venv"]).arg(environment))?;
    }

    let mut pip = Command::new(programs.join("pip"));
    cargo::run(pip.args(["install", "--quiet", "--disable-pip-version-check"]).args(ZIG_PACKAGES))?;
    Ok(programs)
}

fn install_rust(prefix: &Path) -> Result<PathBuf, String> {
    if !has_rust_source(prefix) {
        cargo::run(&mut create_rust(prefix))?;
    }
    Ok(prefix.join("bin"))
}

fn rust_prefix(workspace: &Workspace) -> PathBuf {
    workspace.target.join("cross/rust").join(RUST_VERSION)
}

fn has_rust_source(prefix: &Path) -> bool {
    prefix.join("lib/rustlib/src").exists()
}

/// Returns the command that installs Rust and the source of its standard library in `prefix`.
fn create_rust(prefix: &Path) -> Command {
    let mut create = Command::new("micromamba");
    create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]).arg(prefix);
    create.args([format!("rust={RUST_VERSION}"), format!("rust-src={RUST_VERSION}")]);
    create
}
