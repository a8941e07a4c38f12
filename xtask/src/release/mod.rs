//! `cargo xtask release`: builds the executable once, and packs it as a tarball, a Debian package and a
//! wheel, with a software bill of materials and checksums.
//!
//! The packages are reproducible: file order, owners, modes and times do not depend on the machine, so others
//! can verify a release.

mod check;
mod debian;
mod dependencies;
mod files;
mod wheel;

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::Workspace;
use crate::cargo::{self, cargo};

const USAGE: &str = "usage: cargo xtask release [--profile PROFILE | --program PATH] [--check]";

/// The package and the executable that are released.
const PACKAGE: &str = "phalanx-cli";
const PROGRAM: &str = "phalanx";

/// The default cargo profile of a release.
const PROFILE: &str = "dist";

/// The licence files of every package. The last is generated.
const LICENCES: [&str; 3] = ["LICENSE-APACHE", "LICENSE-MIT", "LICENSE-THIRD-PARTY"];

/// Each shell, and the path at which it finds a completion script below an installation prefix.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/phalanx"),
    ("zsh", "share/zsh/site-functions/_phalanx"),
    ("fish", "share/fish/vendor_completions.d/phalanx.fish"),
];

/// A command that succeeds if a tool is usable, and the command that installs the tool.
type Tool = (&'static str, &'static str);

const BUILD_TOOLS: [Tool; 1] = [("cargo auditable --version", "cargo install --locked cargo-auditable")];

const PACKING_TOOLS: [Tool; 6] = [
    ("cargo cyclonedx --version", "cargo install --locked cargo-cyclonedx"),
    ("strip --version", "apt-get install binutils"),
    ("objdump --version", "apt-get install binutils"),
    ("dpkg-deb --version", "apt-get install dpkg"),
    ("dpkg-shlibdeps --version", "apt-get install dpkg-dev"),
    ("python3 -m pip --version", "apt-get install python3-pip"),
];

#[derive(Debug, Default, PartialEq)]
struct Options {
    profile: Option<String>,
    program: Option<PathBuf>,
    check: bool,
}

/// The inputs and directories of a release.
struct Release {
    workspace: Workspace,
    version: String,
    /// The target triple.
    target: String,
    /// The commit time in seconds since the Unix epoch. It is used as the timestamp of all files.
    time: String,
    /// Receives the finished packages.
    output: PathBuf,
    /// Holds intermediate files, and is kept only after a failure.
    scratch: PathBuf,
    /// The contents of the tarball, inside `scratch`. The other packages take their files from here.
    tree: PathBuf,
}

/// Builds a release into `target/release-VERSION`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let options = Options::parse(arguments).ok_or(USAGE)?;
    if let Some(program) = options.program.as_ref().filter(|program| !program.is_file()) {
        return Err(format!("--program: {} is not a file", program.display()));
    }
    options.require_tools()?;
    let release = Release::new(Workspace::load()?)?;
    if options.program.is_none() && !release.git(&["status", "--porcelain"])?.is_empty() {
        return Err("the working tree has uncommitted changes: commit them before building a release".into());
    }
    // Everything that does not need the executable comes first, so that it fails before the long build.
    wheel::architecture(&release.target)?;
    let mirror = options.check.then(check::Mirror::of_this_machine).transpose()?;
    files::recreate(&release.output)?;
    files::recreate(&release.scratch)?;
    let sbom = dependencies::write_sbom(&release)?;
    files::write(&release.tree.join(LICENCES[2]), &dependencies::licences(&release)?)?;
    let program = match options.program {
        Some(program) => program,
        None => release.build(options.profile.as_deref().unwrap_or(PROFILE))?,
    };
    release.fill_tree(&program)?;
    let (tarball, deb, wheel) = (release.pack()?, debian::pack(&release)?, wheel::pack(&release, &sbom)?);
    let mut command = Command::new("sha256sum");
    let sums = stdout_of(command.args([&tarball, &deb, &wheel, &sbom]).current_dir(&release.output))?;
    files::write(&release.output.join("SHA256SUMS"), &sums)?;
    println!("{sums}{}", release.output.display());
    if let Some(mirror) = mirror {
        check::run(&release, &mirror)?;
    }
    files::remove(&release.scratch)?;
    Ok(ExitCode::SUCCESS)
}

impl Options {
    fn parse(arguments: &[String]) -> Option<Self> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter());
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--profile" => options.profile = Some(arguments.next()?.clone()),
                "--program" => options.program = Some(arguments.next()?.into()),
                "--check" => options.check = true,
                _ => return None,
            }
        }
        (options.profile.is_none() || options.program.is_none()).then_some(options)
    }

    /// Reports all missing tools at once.
    fn require_tools(&self) -> Result<(), String> {
        let build = BUILD_TOOLS.iter().filter(|_| self.program.is_none());
        let tools = build.chain(&PACKING_TOOLS).chain(check::TOOLS.iter().filter(|_| self.check));
        let missing: String = tools
            .filter(|(probe, _)| stdout_of(Command::new("sh").args(["-c", probe])).is_err())
            .map(|(probe, remedy)| format!("\n  `{probe}` failed: {remedy}"))
            .collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("this machine lacks tools:{missing}")) }
    }
}

impl Release {
    fn new(workspace: Workspace) -> Result<Self, String> {
        let id = stdout_of(cargo(&workspace.root).args(["pkgid", "--package", PACKAGE]))?;
        let version = id.trim().rsplit(['#', '@']).next().unwrap_or_default().to_owned();
        let target = stdout_of(Command::new("rustc").args(["--print", "host-tuple"]))?.trim().to_owned();
        let output = workspace.target.join(format!("release-{version}"));
        let scratch = workspace.target.join("release-scratch");
        let tree = scratch.join(format!("{PROGRAM}-{version}-{target}"));
        let mut release = Self { workspace, version, target, time: String::new(), output, scratch, tree };
        release.time = release.git(&["log", "-1", "--format=%ct"])?;
        Ok(release)
    }

    fn git(&self, arguments: &[&str]) -> Result<String, String> {
        Ok(stdout_of(Command::new("git").args(arguments).current_dir(&self.workspace.root))?
            .trim()
            .to_owned())
    }

    /// Reads a file of `deploy`, and fills in its `@NAME@` placeholders.
    fn template(&self, path: &str, values: &[(&str, &str)]) -> Result<String, String> {
        let text = files::read(&self.workspace.root.join("deploy").join(path))?;
        Ok(values.iter().fold(text, |text, (name, value)| text.replace(&format!("@{name}@"), value)))
    }

    /// Builds the executable with an embedded list of its crates, which `cargo audit bin` reads.
    fn build(&self, profile: &str) -> Result<PathBuf, String> {
        let mut command = cargo(&self.workspace.root);
        command.args(["auditable", "build", "--locked", "--package", PACKAGE, "--all-features"]);
        command.args(["--profile", profile]).env("CARGO_ENCODED_RUSTFLAGS", self.flags());
        // mimalloc embeds this date. Cargo does not rebuild when the date changes, so it must be a constant.
        command.env("SOURCE_DATE_EPOCH", "0").env("CARGO_INCREMENTAL", "0");
        let name = profile.to_uppercase().replace('-', "_");
        command.env(format!("CARGO_PROFILE_{name}_DEBUG"), "false");
        cargo::run(command.env(format!("CARGO_PROFILE_{name}_STRIP"), "symbols"))?;
        // Cargo puts the output of the `dev` profile in `debug`.
        Ok(self.workspace.target.join(if profile == "dev" { "debug" } else { profile }).join(PROGRAM))
    }

    /// Returns the compiler flags that replace this machine's paths, which would otherwise appear in the
    /// executable's messages.
    fn flags(&self) -> String {
        let home = env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
        let registry = env::var_os("CARGO_HOME").map_or_else(|| home.join(".cargo"), PathBuf::from);
        let builds = env::var_os("CARGO_BUILD_BUILD_DIR").map(PathBuf::from);
        // If several prefixes match, rustc uses the last one.
        let prefixes = [(registry, "/cargo"), (self.workspace.root.clone(), "/phalanx")];
        let build_directories = [Some(self.workspace.target.clone()), builds];
        let prefixes =
            prefixes.into_iter().chain(build_directories.into_iter().flatten().map(|path| (path, "/build")));
        let flags = prefixes.map(|(from, to)| format!("--remap-path-prefix={}={to}", from.display()));
        flags.collect::<Vec<_>>().join("\x1f")
    }

    /// Adds a stripped copy of `program` to the tree, with its documentation and the files that it generates.
    fn fill_tree(&self, program: &Path) -> Result<(), String> {
        let stripped = self.tree.join(PROGRAM);
        stdout_of(Command::new("strip").arg("-o").arg(&stripped).arg(program))?;
        let phalanx = |arguments: &[&str]| {
            stdout_of(Command::new(&stripped).args(arguments).env_clear().current_dir(&self.tree))
        };
        let (found, expected) = (phalanx(&["--version"])?, format!("{PROGRAM} {}", self.version));
        if found.trim() != expected {
            return Err(format!("{} is {}, but this is {expected}", program.display(), found.trim()));
        }
        // The dependency lists describe a build with all features. These two commands are off by default.
        phalanx(&["docker", "--help"])?;
        phalanx(&["class", "--help"])?;
        phalanx(&["man", "share/man/man1"])?;
        for (shell, path) in COMPLETIONS {
            files::write(&self.tree.join(path), &phalanx(&["completion", shell])?)?;
        }
        for name in [LICENCES[0], LICENCES[1], "README.md", "deploy"] {
            files::copy(&self.workspace.root.join(name), &self.tree.join(name))?;
        }
        // Keep the deployment files, but not the templates of the Debian package.
        files::remove(&self.tree.join("deploy/debian"))
    }

    /// Packs the tree, and returns the tarball's name.
    fn pack(&self) -> Result<String, String> {
        let name = self.tree.file_name().unwrap_or_default().to_string_lossy();
        let tarball = format!("{name}.tar.gz");
        files::normalize(&self.tree, &self.time)?;
        let mut command = Command::new("tar");
        command.args(["--format=gnu", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
        command.args(["--use-compress-program=gzip -n", "--create", "--file"]);
        cargo::run(command.arg(self.output.join(&tarball)).arg(&*name).current_dir(&self.scratch))?;
        Ok(tarball)
    }
}

/// Runs a command, and returns its stdout.
fn stdout_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contradictory_or_incomplete_options_are_refused() {
        let parse = |line: &str| Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let expected = Options { profile: None, program: Some("a".into()), check: true };
        assert_eq!(parse("--check --program a"), Some(expected));
        for line in ["--program", "--program a --profile dev", "dist"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
