//! `cargo xtask install-tools`: installs the servers and interpreters without which some tests are skipped.
//!
//! No other task of the tests changes the system.

use std::process::{Command as Process, ExitCode, Stdio};

use super::needs::{machine, servers};
use crate::Workspace;
use crate::cargo::run as execute;
use crate::interpreters::Version;

/// Runs the task. A failure of one installer does not keep the others from running.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let machine_tests: &[&str] = match arguments {
        [] => &["--ci"],
        [full] if full == "--full" => &[],
        _ => return Err("install-tools takes only --full; see `cargo xtask help`".to_owned()),
    };
    let Workspace { root, target, .. } = Workspace::load()?;

    let mut results = vec![install_packages()];
    if !machine::is_root() {
        let arguments = machine_tests.join(" ");
        println!(
            "for the servers of the tests that need root, run: sudo tests/machines/run.sh --install {arguments}"
        );
    } else {
        let mut script = Process::new("sh");
        script.args(["tests/machines/run.sh", "--install"]).args(machine_tests);
        results.push(execute(script.env("TOOLS", target.join("machines")).current_dir(&root)));
    }
    results.extend([Version::NEWEST, Version::OLDEST].map(|version| version.install(&target)));

    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    Err(format!("some tools are still missing, so their tests will be skipped:\n{}", errors.join("\n")))
}

fn install_packages() -> Result<(), String> {
    let packages: Vec<&str> = servers::missing_packages().collect();
    if packages.is_empty() {
        return Ok(());
    }

    let line = format!("apt-get install --no-install-recommends {}", packages.join(" "));
    if !machine::is_root() {
        return Err(format!("only root can install Debian packages; run: sudo {line}"));
    }
    println!("==> {line}");

    let apt = |arguments: &[&str]| {
        let mut apt = Process::new("apt-get");
        apt.args(arguments).args(["--yes", "--quiet", "--no-install-recommends"]);
        // Keep the packages from starting their services. Each test starts its own server.
        execute(apt.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1").stdin(Stdio::null()))
    };

    // The package lists may be stale or missing. Update them only if the first attempt fails.
    let install = [&["install"], &packages[..]].concat();
    apt(&install).or_else(|_| apt(&["update"]).and_then(|()| apt(&install)))
}
