//! Finds or installs the Python interpreters on which the Python package is tested.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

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

    /// Returns an interpreter from `PATH` or pyenv. If they have none, micromamba installs one below `target`.
    pub(crate) fn interpreter(self, target: &Path) -> Option<PathBuf> {
        let name = format!("python{self}");
        let prefix = target.join(format!("python-{self}"));
        let installed = prefix.join("bin").join(&name);

        let mut candidates = vec![PathBuf::from(&name), PathBuf::from("python3"), installed.clone()];
        candidates.extend(pyenv_prefixes().iter().map(|prefix| prefix.join("bin").join(&name)));
        if let Some(found) = candidates.into_iter().find(|python| self.matches(python)) {
            return Some(found);
        }

        output(Command::new("micromamba").arg("--version"))?;

        println!("==> python: micromamba create python={self}");
        let mut create = Command::new("micromamba");
        create.args(["create", "-y", "-p"]).arg(prefix).args([
            "-c",
            "conda-forge",
            &format!("python={self}"),
        ]);
        output(create.stderr(Stdio::inherit()))?;
        self.matches(&installed).then_some(installed)
    }

    /// Runs the interpreter, because a shim of pyenv may refuse to start, and Debian packages `ensurepip` separately.
    fn matches(self, python: &Path) -> bool {
        let script = "import ensurepip, sys; print('%d.%d' % sys.version_info[:2])";
        output(Command::new(python).args(["-I", "-c", script])) == Some(self.to_string())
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
