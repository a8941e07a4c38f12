//! `cargo xtask release --check`: installs each package in a minimal Debian root file system, and runs the
//! README's batch there as an unprivileged user, without a network.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use super::{Release, Tool, files, stdout_of};
use crate::cargo;

pub(super) const TOOLS: [Tool; 3] = [
    ("mmdebstrap --version", "apt-get install mmdebstrap"),
    ("ip -V", "apt-get install iproute2"),
    ("unshare --mount --net --pid --fork true", "run --check as root"),
];

/// The time in which a package must install and finish the batch.
const LIMIT_SECONDS: &str = "60";

const BATCH: &str = "phalanx run --local --range 1000001..1000003 --keep-order -- factor {}";
const RESULTS: &str = "1000001: 101 9901\n1000002: 2 3 166667\n1000003: 1000003\n";

/// Enters the root file system `$1` with an empty environment, and runs the script `$2` in `/packages`.
const ENTER: &str = r#"ip link set lo up
    mount -t proc proc "$1/proc"
    exec env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin chroot "$1" sh -ec "cd /packages; $2""#;

const CREATE_USER: &str = "sha256sum --check --quiet --ignore-missing SHA256SUMS
    echo user:x:1000:1000::/srv/user:/bin/sh >> /etc/passwd
    install -d -o 1000 -g 1000 /srv/user";

const AS_USER: &str = "cd /srv/user; HOME=/srv/user setpriv --reuid 1000 --regid 1000 --clear-groups";

/// Upgrades the Debian package to itself and purges it. It must enable no service and leave no file behind.
const PURGE: &str = r#"dpkg --install *.deb
    test -z "$(dpkg --verify phalanx-cluster; find /etc -name '*phalanx*')"
    dpkg --purge phalanx-cluster
    ! find /etc /usr /var -name '*phalanx*' | grep . >&2"#;

/// The Debian release of this machine, and the mirror from which apt installs it.
pub(super) struct Mirror {
    suite: String,
    address: String,
}

impl Mirror {
    pub(super) fn of_this_machine() -> Result<Self, String> {
        let system = files::read(Path::new("/etc/os-release"))?;
        let suite =
            system.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME=")).unwrap_or_default();
        let mut command = Command::new("apt-get");
        command.args(["indextargets", "--format", "$(REPO_URI)", "Origin: Debian"]);
        let addresses = stdout_of(command.arg(format!("Codename: {suite}")))?;
        let address = addresses.lines().next();
        let address = address.ok_or("apt knows no Debian mirror: use Debian, and run `apt-get update`")?;
        Ok(Self { suite: suite.to_owned(), address: address.to_owned() })
    }
}

pub(super) fn run(release: &Release, mirror: &Mirror) -> Result<(), String> {
    let root = release.scratch.join("minimal");
    bootstrap(release, mirror, &root, &[])?;
    install_and_run(&root, ".deb", "dpkg --install *.deb")?;
    enter(&root, PURGE).map_err(|error| format!("the .deb does not upgrade and purge cleanly: {error}"))?;
    install_and_run(&root, "tarball", "tar -xf *.tar.gz && install phalanx-*/phalanx /usr/local/bin")?;

    let root = release.scratch.join("python");
    bootstrap(release, mirror, &root, &["--include=python3-pip"])?;
    // Debian reserves its Python installation for apt, which does not matter in a disposable system.
    // Only the Python module needs the wheel's dependency, and `cargo xtask python` tests that.
    install_and_run(&root, "wheel", "PIP_BREAK_SYSTEM_PACKAGES=1 pip install --no-index --no-deps *.whl")
}

/// Creates a root file system with Debian's essential packages, one user, and the release in `/packages`.
fn bootstrap(release: &Release, mirror: &Mirror, root: &Path, options: &[&str]) -> Result<(), String> {
    println!("creating a Debian {} system in {}", mirror.suite, root.display());
    // In a private namespace, an interrupted run leaves no mounts for the next run to delete files through.
    let mut command = Command::new("unshare");
    command.args(["--mount", "mmdebstrap", "--quiet", "--variant=essential"]).args(options);
    cargo::run(command.arg(&mirror.suite).arg(root).arg(&mirror.address).stdin(Stdio::null()))?;

    for name in release.packages.iter().map(String::as_str).chain(["SHA256SUMS"]) {
        files::copy(&release.output.join(name), &root.join("packages").join(name))?;
    }
    enter(root, CREATE_USER).map(drop)
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
fn install_and_run(root: &Path, package: &str, install: &str) -> Result<(), String> {
    let start = Instant::now();
    let results = enter(root, &format!("({install}) >&2; {AS_USER} {BATCH}"))
        .map_err(|error| format!("the {package} did not install and finish the batch: {error}"))?;
    if results != RESULTS {
        return Err(format!("with the {package}, the batch printed {results:?} instead of {RESULTS:?}"));
    }
    println!("the {package} installed and finished the batch in {:.1?}", start.elapsed());
    Ok(())
}

/// Runs a shell script in a root file system, and returns its stdout. No process outlives the script.
fn enter(root: &Path, script: &str) -> Result<String, String> {
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--signal=KILL", LIMIT_SECONDS]);
    command.args(["unshare", "--mount", "--net", "--pid", "--kill-child", "sh", "-ec", ENTER, "sh"]);
    let output =
        command.arg(root).arg(script).output().map_err(|error| format!("cannot run timeout: {error}"))?;
    let log = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        // The exit code for SIGKILL.
        Some(137) => Err(format!("killed after at most {LIMIT_SECONDS} seconds\n{log}")),
        _ => Err(format!("{}\n{log}", output.status)),
    }
}
