//! Installs the third-party baseline programs, from Debian packages, with cargo or with pip.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::Failure;

/// The required programs and the Debian packages that provide them.
const PROGRAMS: &[(&str, &str)] = &[
    ("nats-server", "nats-server"),
    ("erl", "erlang-base"),
    ("mosquitto", "mosquitto"),
    ("rsync", "rsync"),
    ("parallel", "parallel"),
    ("etcd", "etcd-server"),
    ("pg_ctlcluster", "postgresql"),
    ("sshd", "openssh-server"),
];

/// The directories to search for programs, including some that are not in every user's `PATH`.
const SEARCH_DIRS: &[&str] = &["/usr/local/bin", "/usr/bin", "/usr/local/sbin", "/usr/sbin", "/bin", "/sbin"];

/// Returns the path of an installed program.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    SEARCH_DIRS.iter().map(|directory| Path::new(directory).join(name)).find(|path| path.exists())
}

/// Returns the path of a program of this workspace, which `cargo xtask bench` builds beside this executable.
pub(crate) fn built(name: &str) -> Result<PathBuf, Failure> {
    let program = std::env::current_exe()?.with_file_name(name);
    if program.is_file() {
        Ok(program)
    } else {
        Err(format!("{name} is not built; run `cargo xtask bench`").into())
    }
}

/// Returns the directory in which cargo or pip installs the baseline called `name`.
fn install_directory(name: &str) -> Result<PathBuf, Failure> {
    Ok(std::env::current_exe()?.with_file_name("baselines").join(name))
}

/// Installs missing programs if the process runs as root and apt is available. Rows whose program is still
/// missing report an error.
pub(crate) fn install() {
    let packages: Vec<&str> =
        PROGRAMS.iter().filter(|(name, _)| program(name).is_none()).map(|(_, package)| *package).collect();
    let id = Command::new("id").arg("-u").output();
    let is_root = id.is_ok_and(|id| id.stdout.trim_ascii() == b"0");
    if packages.is_empty() || !is_root || program("apt-get").is_none() {
        return;
    }
    eprintln!("bench: installing {}", packages.join(" "));
    let apt = |arguments: &[&str]| {
        let mut apt = Command::new("apt-get");
        apt.args(arguments).args(["--yes", "--quiet", "--no-install-recommends"]);
        // Do not let the packages start their services. The benchmark starts its own servers.
        apt.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1");
        apt.stdin(Stdio::null()).stdout(Stdio::null()).status().is_ok_and(|status| status.success())
    };
    // Update the package lists only if the first attempt fails, since they may be stale or missing.
    let arguments = [&["install"], &packages[..]].concat();
    let installed = apt(&arguments) || (apt(&["update"]) && apt(&arguments));
    eprintln!(
        "bench: {}",
        if installed { "installed" } else { "installation failed; the affected rows will report an error" }
    );
}

/// Returns the path of a program from crates.io. On first use, builds that version without default features.
pub(crate) fn cargo_install(name: &str, version: &str) -> Result<PathBuf, Failure> {
    let root = install_directory(&format!("{name}-{version}"))?;
    let program = root.join("bin").join(name);
    if program.exists() {
        return Ok(program);
    }
    eprintln!("bench: building {name} {version}; this takes a few minutes");
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["install", name, "--version", version, "--no-default-features", "--quiet", "--root"]);
    let output = cargo.arg(&root).stdin(Stdio::null()).output()?;
    if program.exists() {
        return Ok(program);
    }
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    let error =
        errors.lines().find(|line| line.starts_with("error")).unwrap_or("cargo printed no error message");
    Err(format!("cannot install {name} {version}: {error}").into())
}

/// Returns the interpreter of a virtual environment that has these packages from PyPI.
pub(crate) fn pip_install(packages: &[&str]) -> Result<PathBuf, Failure> {
    let root = install_directory("python")?;
    let python = root.join("bin/python");
    let is_installed = (python.exists()
        || Command::new("python3").args(["-m", "venv"]).arg(&root).status()?.success())
        && (packages.is_empty()
            || Command::new(&python)
                .args(["-m", "pip", "install", "--quiet"])
                .args(packages)
                .status()?
                .success());
    if is_installed { Ok(python) } else { Err(format!("cannot install {}", packages.join(", ")).into()) }
}
