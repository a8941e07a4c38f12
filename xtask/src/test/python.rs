//! The Python tools that some tests run. They are installed into a virtual environment in the target directory.

use std::path::Path;
use std::process::Command as Process;

use super::skipped::Tests::{self, Within};

/// A package from which tests run a program of the same name.
struct Tool {
    name: &'static str,
    /// The version that the OpenAPI document is tested with.
    version: &'static str,
    tests: &'static str,
    /// Whether only a full run has these tests.
    is_full_only: bool,
}

const TOOLS: [Tool; 2] = [
    Tool {
        name: "openapi-python-client",
        version: "0.29.1",
        tests: "http::generated_client::",
        is_full_only: false,
    },
    Tool {
        name: "schemathesis",
        version: "4.32.5",
        tests: "http::conformance::schemathesis",
        is_full_only: true,
    },
];

/// Returns the tools that the run needs and that are not installed.
fn missing(target: &Path, is_full: bool) -> impl Iterator<Item = &'static Tool> {
    let programs = target.join("python/bin");
    TOOLS.iter().filter(move |tool| (is_full || !tool.is_full_only) && !programs.join(tool.name).exists())
}

/// Installs the tools that are missing. A failure only skips their tests.
pub(super) fn install(target: &Path, is_full: bool) {
    for Tool { name, version, .. } in missing(target, is_full) {
        let package = format!("{name}=={version}");
        println!("==> python: pip install {package}");
        let succeeds = |process: &mut Process| process.status().is_ok_and(|status| status.success());
        let environment = target.join("python");
        let installed = succeeds(Process::new("python3").args(["-m", "venv"]).arg(&environment))
            && succeeds(Process::new(environment.join("bin/pip")).args(["install", "--quiet", &package]));
        println!("<== python {}\n", if installed { "installed" } else { "NOT installed" });
    }
}

/// Returns the tests whose tool is missing, with the reason.
pub(super) fn without_tool(target: &Path, is_full: bool) -> impl Iterator<Item = (Tests, String)> {
    missing(target, is_full).map(|Tool { name, tests, .. }| {
        (Within(tests), format!("{name} could not be installed (it needs python3 with venv and pip)"))
    })
}
