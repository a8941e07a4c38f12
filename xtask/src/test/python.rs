//! The Python tools that some tests run. They are installed into a virtual environment in the target directory.

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use super::skipped::Tests::{self, Within};

/// The client generator, in the version that the OpenAPI document is tested with.
const GENERATOR: &str = "openapi-python-client==0.29.1";

fn generator(target: &Path) -> PathBuf {
    target.join("python/bin/openapi-python-client")
}

/// Installs the tools if they are missing. A failure only skips their tests.
pub(super) fn install(target: &Path) {
    if generator(target).exists() {
        return;
    }
    println!("==> python: pip install {GENERATOR}");
    let succeeds = |process: &mut Process| process.status().is_ok_and(|status| status.success());
    let environment = target.join("python");
    let installed = succeeds(Process::new("python3").args(["-m", "venv"]).arg(&environment))
        && succeeds(Process::new(environment.join("bin/pip")).args(["install", "--quiet", GENERATOR]));
    println!("<== python {}\n", if installed { "installed" } else { "NOT installed" });
}

/// Returns the tests whose tool is missing, with the reason.
pub(super) fn without_tool(target: &Path) -> Option<(Tests, String)> {
    let reason = format!("{GENERATOR} could not be installed (it needs python3 with venv and pip)");
    (!generator(target).exists()).then_some((Within("http::generated_client::"), reason))
}
