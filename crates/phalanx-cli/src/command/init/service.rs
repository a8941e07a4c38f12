//! Installs, enables and starts a node's systemd unit.
//!
//! The units are those of `deploy/systemd`. One that a package has installed is used as it is, so that it is
//! upgraded with the package. A drop-in adapts it to this machine.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use phalanx::Role;

use super::file::{EXECUTABLE, PUBLIC, create_once};
use crate::exit::Failure;
use crate::installation::Installation;

const CONTROL_UNIT: &str = include_str!("../../../systemd/phalanx-control.service");
const WORKER_UNIT: &str = include_str!("../../../systemd/phalanx-worker@.service");
const DRIVERS: &str = include_str!("../../../systemd/phalanx-worker@.service.d/drivers.conf");

const UNIT_DIRECTORY: &str = "/etc/systemd/system";

/// The path of the executable in the units.
const PROGRAM: &str = "/usr/local/bin/phalanx";

/// The path of the copy of uv.
const UV: &str = "/usr/local/lib/phalanx/uv";

/// Fails unless a unit can be installed on this machine.
pub(super) fn check(paths: &Installation) -> Result<(), Failure> {
    let foreground = "omit --systemd to run the node in the foreground";
    // The same test as in sd_booted(3).
    if !Path::new("/run/systemd/system").is_dir() {
        return Err(Failure::usage(format!("systemd does not run on this machine: {foreground}")));
    }
    if !paths.is_system {
        return Err(Failure::usage(format!("--systemd needs root: use sudo, or {foreground}")));
    }
    Ok(())
}

/// Returns the name of the node's service.
pub(super) fn name(role: Role) -> &'static str {
    if role == Role::Control { "phalanx-control" } else { "phalanx-worker@main" }
}

/// Writes the files of the unit that are missing, and starts it now and at every boot.
pub(super) fn install(paths: &Installation, runs_programs: bool) -> Result<(), Failure> {
    let (name, directory, is_worker) =
        (name(paths.role), Path::new(UNIT_DIRECTORY), paths.role == Role::Worker);
    let drop_ins = directory.join(format!("{name}.service.d"));
    if !drop_ins.join("init.conf").exists() {
        create_once(&drop_ins.join("init.conf"), drop_in(paths, &program()?).as_bytes(), PUBLIC)?;
    }
    if runs_programs || is_worker {
        create_once(&drop_ins.join("drivers.conf"), DRIVERS.as_bytes(), PUBLIC)?;
    }
    let (file, unit) = if is_worker {
        ("phalanx-worker@.service", WORKER_UNIT)
    } else {
        ("phalanx-control.service", CONTROL_UNIT)
    };
    let is_packaged =
        ["/usr/lib", "/lib"].iter().any(|lib| Path::new(lib).join("systemd/system").join(file).exists());
    if !is_packaged {
        create_once(&directory.join(file), unit.as_bytes(), PUBLIC)?;
    }
    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", "--quiet", "--now", name])
        .map_err(|failure| failure.with_hint(&log_hint(paths.role)))?;
    errln!("started {name}.service, which also starts at boot");
    Ok(())
}

pub(super) fn log_hint(role: Role) -> String {
    format!("see the node's log: journalctl -u {}", name(role))
}

fn drop_in(paths: &Installation, program: &Path) -> String {
    let work = paths.work.file_name().unwrap_or_default().display();
    let mut text = format!(
        "# Written by `phalanx init`.\n\n[Service]\nExecStart=\nExecStart={} agent --config {}\n\
         # The working directory of programs.\nStateDirectory=phalanx/{work}\n",
        program.display(),
        paths.config.display()
    );
    if paths.role == Role::Worker {
        text += &format!(
            "# The invitation replaces the shared worker credential, and names the node.\n\
             LoadCredential=\nLoadCredential=invitation:{}\nEnvironment=PHALANX_NODE=\n",
            paths.credential.display()
        );
    }
    text
}

/// Returns a path of this executable that the service can run. The unit's sandbox hides home and temporary
/// directories, so an executable outside `/usr` and `/opt` is copied.
fn program() -> Result<PathBuf, Failure> {
    let own = std::env::current_exe()?;
    // Other characters would need quoting in the unit.
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._+-".contains(byte);
    if (own.starts_with("/usr") || own.starts_with("/opt"))
        && own.as_os_str().as_encoded_bytes().iter().all(is_plain)
    {
        return Ok(own);
    }
    let digest =
        |path: &Path| Ok::<_, Failure>(blake3::Hasher::new().update_reader(File::open(path)?)?.finalize());
    let copy = Path::new(PROGRAM);
    if !create_once(copy, File::open(&own)?, EXECUTABLE)? && digest(copy)? != digest(&own)? {
        return Err(Failure::usage(format!(
            "the service cannot run {0}, and {PROGRAM} is a different build: run `install {0} {PROGRAM}`, and \
             try again",
            own.display()
        )));
    }
    Ok(copy.to_owned())
}

/// Returns a path of uv that the node's programs can run. Those of a system installation cannot read home directories.
pub(super) fn uv(paths: &Installation) -> Result<PathBuf, Failure> {
    let found = phalanx_commands::staging::uv::find()?;
    let real = found.canonicalize()?;
    if !paths.is_system {
        Ok(found)
    } else if real.starts_with("/usr") || real.starts_with("/opt") {
        Ok(real)
    } else {
        create_once(UV.as_ref(), File::open(real)?, EXECUTABLE).map(|_| UV.into())
    }
}

fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    let problem = match Command::new("systemctl").args(arguments).stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::failed(format!("`systemctl {}` failed: {problem}", arguments.join(" "))))
}
