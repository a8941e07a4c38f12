//! The Python tools that some tests run. They are installed into a virtual environment in the target directory.

use std::path::Path;
use std::process::Command as Process;

use crate::cargo::run;
use crate::interpreters::Version;

/// A package from which tests run a program of the same name.
pub(super) struct Tool {
    name: &'static str,
    /// The version that the OpenAPI document is tested with.
    version: &'static str,
    /// Whether only slow tests need the tool.
    is_full_only: bool,
}

static TOOLS: [Tool; 2] = [
    Tool { name: "openapi-python-client", version: "0.29.1", is_full_only: false },
    Tool { name: "schemathesis", version: "4.32.5", is_full_only: true },
];

pub(super) fn find(name: &str) -> Option<&'static Tool> {
    TOOLS.iter().find(|tool| tool.name == name)
}

impl Tool {
    fn is_installed(&self, target: &Path) -> bool {
        target.join("python/bin").join(self.name).exists()
    }

    pub(super) fn obstacle(&self, target: &Path) -> Option<String> {
        if self.is_installed(target) {
            return None;
        }
        Some(format!("{} needs python3 with venv (cargo xtask install-tools), or pip has failed", self.name))
    }

    fn install(&self, python: &Path, target: &Path) -> Result<(), String> {
        let package = format!("{}=={}", self.name, self.version);
        println!("==> python: pip install {package}");

        let environment = target.join("python");
        run(Process::new(python).args(["-m", "venv"]).arg(&environment))?;
        run(Process::new(environment.join("bin/pip")).args(["install", "--quiet", "--no-compile", &package]))
    }
}

/// Installs the missing tools, if this machine has Python. A failure only skips their tests.
pub(in crate::test) fn install(target: &Path, is_full: bool) {
    let needed = TOOLS.iter().filter(|tool| is_full || !tool.is_full_only);
    for tool in needed.filter(|tool| !tool.is_installed(target)) {
        let python = Path::new("python3");
        if Version::of(python).is_none() {
            return;
        }
        if let Err(error) = tool.install(python, target) {
            println!("<== python: {error}\n");
        }
    }
}
