//! Locates the `phalanx` binary that was built with the tests. Cargo provides a binary's path only to tests
//! in the same package.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use test_kit::CommandOutput;

const BUILD_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The environment variable that selects another binary to test, such as an installed one.
const OVERRIDE_VARIABLE: &str = "PHALANX_TEST_PROGRAM";

/// Returns the path of the `phalanx` binary: `PHALANX_TEST_PROGRAM` if it is set, or else the binary in
/// cargo's target directory. Has cargo build or update that binary first, because `cargo test -p tests` does not.
///
/// # Panics
/// Panics if the build fails.
#[must_use]
pub fn program() -> PathBuf {
    static PROGRAM: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    if let Some(chosen) = std::env::var_os(OVERRIDE_VARIABLE) {
        return chosen.into();
    }

    let locate = || {
        let test = std::env::current_exe().expect("the test executable's path should be available");
        let directory = test.ancestors().nth(5).expect("tests should be in PROFILE/build/PACKAGE/HASH/out");
        build(directory).map(|()| directory.join("phalanx"))
    };
    PROGRAM.get_or_init(locate).clone().unwrap_or_else(|error| panic!("cannot build phalanx: {error}"))
}

/// Builds the binary into `directory`, with the features that it has in a test of the whole workspace.
fn build(directory: &Path) -> Result<(), String> {
    let profile = directory.file_name().filter(|name| *name != "debug").unwrap_or("test".as_ref());
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--package", "phalanx-cli", "--package", "workspace-hack", "--bin", "phalanx"]);
    cargo.arg("--profile").arg(profile).arg("--target-dir").arg(directory.with_file_name(""));
    cargo.current_dir(env!("CARGO_MANIFEST_DIR")).stdin(Stdio::null());

    // Build scripts watch these variables, so the values of this package would cause a rebuild.
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            cargo.env_remove(name);
        }
    }
    CommandOutput::within(BUILD_TIMEOUT, &mut cargo)?.with_code(0).map(drop)
}
