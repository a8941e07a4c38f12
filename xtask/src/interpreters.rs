//! Finds or installs the Python interpreters on which the Python package is tested.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A minor version of Python 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version(pub(crate) u8);

impl Version {
    /// The `requires-python` of `pyproject.toml`.
    pub(crate) const OLDEST: Self = Self(10);
    /// The newest version for which all requirements of the tests have wheels.
    pub(crate) const NEWEST: Self = Self(15);

    pub(crate) fn newest_first() -> impl Iterator<Item = Self> {
        (Self::OLDEST.0..=Self::NEWEST.0).rev().map(Self)
    }

    /// Returns the version of an interpreter that can create a virtual environment.
    ///
    /// Runs the interpreter, because a shim of pyenv may refuse to start, and Debian packages `ensurepip` separately.
    pub(crate) fn of(python: &Path) -> Option<Self> {
        let script = "import ensurepip, sys; print(sys.version_info.minor)";
        output(Command::new(python).args(["-I", "-c", script]))?.parse().ok().map(Self)
    }

    /// Returns an interpreter from `PATH` or pyenv, or the one that [`install`](Self::install) has put below `target`.
    pub(crate) fn interpreter(self, target: &Path) -> Option<PathBuf> {
        let name = format!("python{self}");
        let prefixes = [self.prefix(target)].into_iter().chain(pyenv_prefixes());

        let mut candidates = vec![PathBuf::from(&name), PathBuf::from("python3")];
        candidates.extend(prefixes.map(|prefix| prefix.join("bin").join(&name)));
        candidates.into_iter().find(|python| Self::of(python) == Some(self))
    }

    /// Installs this version below `target` with micromamba, unless the machine has it.
    pub(crate) fn install(self, target: &Path) -> Result<(), String> {
        if self.interpreter(target).is_some() {
            return Ok(());
        }

        println!("==> micromamba create python={self}");
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        let created = crate::cargo::run(create.arg(self.prefix(target)).arg(format!("python={self}")));
        created.map_err(|error| format!("Python {self} needs pyenv or micromamba: {error}"))
    }

    fn prefix(self, target: &Path) -> PathBuf {
        target.join(format!("python-{self}"))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}", self.0)
    }
}

fn pyenv_prefixes() -> Vec<PathBuf> {
    let Some(root) = output(Command::new("pyenv").arg("root")) else { return Vec::new() };
    let Ok(entries) = fs::read_dir(Path::new(&root).join("versions")) else { return Vec::new() };

    let mut prefixes: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    prefixes.sort();
    prefixes
}

/// Returns the standard output of a command that succeeds.
fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
