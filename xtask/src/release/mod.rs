//! `cargo xtask release`: builds the executable once for each architecture, and packs it as a tarball, a Debian
//! package and a wheel, with a software bill of materials and checksums.
//!
//! The packages are reproducible: file order, owners, modes and times do not depend on the machine, so others
//! can verify a release.

mod check;
mod debian;
mod dependencies;
mod files;
mod platform;
mod wheel;

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use self::platform::{Architecture, GLIBC, Linkage};
use crate::Workspace;
use crate::cargo::{self, cargo};
use crate::cross::Toolchain;

const USAGE: &str =
    "usage: cargo xtask release [--arch x86_64|aarch64] [--profile PROFILE | --program PATH] [--check]";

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

const PACKING_TOOLS: [Tool; 3] = [
    ("cargo cyclonedx --version", "cargo install --locked cargo-cyclonedx"),
    ("dpkg-deb --version", "apt-get install dpkg"),
    ("python3 -m pip --version", "apt-get install python3-pip"),
];

#[derive(Debug, Default, PartialEq)]
struct Options {
    architecture: Option<Architecture>,
    profile: Option<String>,
    program: Option<PathBuf>,
    check: bool,
}

/// The origin of a release's executable.
enum Source<'a> {
    Prebuilt(&'a Path),
    Compiled { toolchain: Toolchain, profile: &'a str },
}

/// The inputs and directories of a release for one architecture.
struct Release {
    workspace: Workspace,
    version: String,
    architecture: Architecture,
    /// The commit time in seconds since the Unix epoch. It is used as the timestamp of all files.
    time: String,
    /// Receives the finished packages.
    output: PathBuf,
    /// The names of the files that are already in `output`.
    packages: Vec<String>,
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

    let mut releases = options.architectures().map(Release::new).collect::<Result<Vec<_>, _>>()?;
    let first = releases.first().ok_or("--program: name the executable's architecture with --arch")?;
    if options.program.is_none() && !first.git(&["status", "--porcelain"])?.is_empty() {
        return Err("the working tree has uncommitted changes: commit them before building a release".into());
    }
    if options.check && !options.architectures().any(Architecture::is_native) {
        return Err("--check can install only the packages of this machine's architecture".into());
    }

    // Everything that does not need an executable comes first, so that it fails before the long builds.
    let mirror = options.check.then(check::Mirror::of_this_machine).transpose()?;
    let output = first.output.clone();
    files::recreate(&output)?;
    let mut inputs = Vec::new();
    for release in &releases {
        inputs.push((options.source(release)?, release.list_dependencies()?));
    }

    for (release, (source, sbom)) in releases.iter_mut().zip(inputs) {
        release.write_packages(&source, sbom)?;
    }
    let packages = releases.iter().flat_map(|release| &release.packages);
    let sums = stdout_of(Command::new("sha256sum").args(packages).current_dir(&output))?;
    files::write(&output.join("SHA256SUMS"), &sums)?;
    println!("{sums}{}", output.display());

    for release in &releases {
        if let Some(mirror) = &mirror
            && release.architecture.is_native()
        {
            check::run(release, mirror)?;
        }
        files::remove(&release.scratch)?;
    }
    Ok(ExitCode::SUCCESS)
}

impl Options {
    fn parse(arguments: &[String]) -> Option<Self> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter());
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--arch" => {
                    let name = arguments.next()?;
                    options.architecture =
                        Some(Architecture::ALL.into_iter().find(|known| known.name == name)?);
                }
                "--profile" => options.profile = Some(arguments.next()?.clone()),
                "--program" => options.program = Some(arguments.next()?.into()),
                "--check" => options.check = true,
                _ => return None,
            }
        }
        (options.profile.is_none() || options.program.is_none()).then_some(options)
    }

    fn architectures(&self) -> impl Iterator<Item = Architecture> {
        Architecture::ALL.into_iter().filter(|architecture| match self.architecture {
            Some(selected) => *architecture == selected,
            None => self.program.is_none() || architecture.is_native(),
        })
    }

    fn source(&self, release: &Release) -> Result<Source<'_>, String> {
        if let Some(program) = &self.program {
            return Ok(Source::Prebuilt(program));
        }
        let toolchain = Toolchain::install(&release.workspace, &release.architecture.target())?;
        Ok(Source::Compiled { toolchain, profile: self.profile.as_deref().unwrap_or(PROFILE) })
    }

    /// Reports all missing tools at once.
    fn require_tools(&self) -> Result<(), String> {
        let build = BUILD_TOOLS.iter().filter(|_| self.program.is_none());
        let tools = build.chain(&PACKING_TOOLS).chain(check::TOOLS.iter().filter(|_| self.check));
        let missing: String = tools
            .map(|&(probe, remedy)| (probe.to_owned(), remedy.to_owned()))
            .chain(self.architectures().flat_map(Architecture::tools))
            .filter(|(probe, _)| stdout_of(Command::new("sh").args(["-c", probe])).is_err())
            .map(|(probe, remedy)| format!("\n  `{probe}` failed: {remedy}"))
            .collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("this machine lacks tools:{missing}")) }
    }
}

impl Release {
    fn new(architecture: Architecture) -> Result<Self, String> {
        let workspace = Workspace::load()?;
        let id = stdout_of(cargo(&workspace.root).args(["pkgid", "--package", PACKAGE]))?;
        let version = id.trim().rsplit(['#', '@']).next().unwrap_or_default().to_owned();

        let output = workspace.target.join(format!("release-{version}"));
        let scratch = workspace.target.join(format!("release-scratch-{}", architecture.name));
        let tree = scratch.join(format!("{PROGRAM}-{version}-{}", architecture.target()));

        let mut release = Self {
            workspace,
            version,
            architecture,
            time: String::new(),
            output,
            packages: Vec::new(),
            scratch,
            tree,
        };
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

    /// Starts the tree with the licences of the dependencies. Returns the name of the bill of materials.
    fn list_dependencies(&self) -> Result<String, String> {
        files::recreate(&self.scratch)?;
        files::write(&self.tree.join(LICENCES[2]), &dependencies::licences(self)?)?;
        dependencies::write_sbom(self)
    }

    fn write_packages(&mut self, source: &Source<'_>, sbom: String) -> Result<(), String> {
        let program = match source {
            Source::Prebuilt(program) => program.to_path_buf(),
            Source::Compiled { toolchain, profile } => self.build(toolchain, profile)?,
        };

        let linkage = Linkage::of(&program, self.architecture)?;
        if matches!(source, Source::Compiled { .. }) && linkage.glibc > GLIBC {
            return Err(format!(
                "{} needs glibc 2.{}, instead of 2.{GLIBC}",
                program.display(),
                linkage.glibc
            ));
        }

        self.fill_tree(&program)?;
        self.packages =
            vec![self.pack()?, debian::pack(self, &linkage)?, wheel::pack(self, &linkage, &sbom)?, sbom];
        Ok(())
    }

    /// Builds the executable with an embedded list of its crates, which `cargo audit bin` reads.
    fn build(&self, toolchain: &Toolchain, profile: &str) -> Result<PathBuf, String> {
        let target = self.architecture.target();
        let mut command = toolchain.cargo();
        command.args(["auditable", "zigbuild", "--locked", "--package", PACKAGE, "--all-features"]);
        command.args(["--target", &format!("{target}.2.{GLIBC}")]);
        command.args(["--profile", profile]).env("CARGO_ENCODED_RUSTFLAGS", self.flags());
        // mimalloc embeds this date. Cargo does not rebuild when the date changes, so it must be a constant.
        command.env("SOURCE_DATE_EPOCH", "0").env("CARGO_INCREMENTAL", "0");
        let name = profile.to_uppercase().replace('-', "_");
        command.env(format!("CARGO_PROFILE_{name}_DEBUG"), "false");
        cargo::run(command.env(format!("CARGO_PROFILE_{name}_STRIP"), "symbols"))?;

        // Cargo puts the output of the `dev` profile in `debug`.
        Ok(self
            .workspace
            .target
            .join(target)
            .join(if profile == "dev" { "debug" } else { profile })
            .join(PROGRAM))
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
        stdout_of(self.architecture.binutil("strip").arg("-o").arg(&stripped).arg(program))?;
        let phalanx = |arguments: &[&str]| {
            stdout_of(self.architecture.run(&stripped).args(arguments).env_clear().current_dir(&self.tree))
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
        let expected = Options { architecture: None, profile: None, program: Some("a".into()), check: true };
        assert_eq!(parse("--check --program a"), Some(expected));
        for line in ["--program", "--program a --profile dev", "dist", "--arch sparc"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }
}
