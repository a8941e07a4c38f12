//! A lightweight test machine: a real systemd that runs as PID 1 in its own namespaces.
//!
//! The machine uses the host's programs but writes only to its own directories. It has only the test's units
//! and a few standard targets, so none of the host's services start.

use std::fmt::Write;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use tempfile::TempDir;
use test_kit::{Process, TimedCommand};
use tests::{program, until};

use crate::deploy::files::deploy;

/// Paths that the units refer to, and their replacements inside the machine.
const PATH_OVERRIDES: [(&str, &str); 2] =
    [("/usr/local/bin/phalanx", "/run/machine/phalanx"), ("/etc/phalanx", "/run/machine/etc")];

/// The script that sets up the machine's mounts and then executes systemd as PID 1. `FOLDER` holds the test's
/// files, and `PROGRAM` is the `phalanx` binary.
///
/// `/proc/sys` is read-only, which protects the host's kernel settings. The root mount is shared, because
/// systemd passes credentials through a mount that must propagate to the machine's other namespaces.
const BOOT: &str = "set -e
    mount --make-rprivate /
    ip link set lo up
    mount -t tmpfs tmpfs /mnt
    mkdir /mnt/units /mnt/etc
    cp -a \"$FOLDER/units/.\" /mnt/units
    cp -a \"$FOLDER/etc/.\" /mnt/etc
    touch /mnt/phalanx
    mount --bind \"$PROGRAM\" /mnt/phalanx
    mount -t tmpfs -o mode=755 tmpfs /run
    mkdir /run/machine /run/none
    mount --move /mnt /run/machine
    mount --bind /run/none /lib/systemd/system-generators
    mount -t tmpfs -o mode=755 tmpfs /var/lib
    mount --bind /proc/sys /proc/sys
    mount -o remount,bind,ro /proc/sys
    umount -R /sys/fs/cgroup
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mount --bind \"$FOLDER/console\" /dev/console
    mount --make-rshared /
    exec env -i container=phalanx-test PATH=/usr/sbin:/usr/bin:/sbin:/bin SYSTEMD_UNIT_PATH=/run/machine/units \\
        /lib/systemd/systemd --unit=multi-user.target --log-target=console --show-status=no";

/// The systemd targets that other units refer to. The test replaces them with stubs, because the host's own
/// targets would start all of the host's services.
const TARGETS: [&str; 6] = ["sysinit", "basic", "shutdown", "network-online", "multi-user", "sockets"];

/// The number of machines that this process has started.
static STARTED: AtomicU32 = AtomicU32::new(0);

/// A running test machine. It is killed on drop or when the test process exits.
pub(crate) struct Machine {
    directory: TempDir,
    cgroup: PathBuf,
    process: Process,
}

/// The configuration files and units of a machine that has not started yet.
pub(crate) struct MachineSetup(TempDir);

impl MachineSetup {
    /// Creates a setup with a cluster secret and a worker credential in `/etc/phalanx`.
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        for path in ["units", "etc"] {
            fs::create_dir(directory.path().join(path)).unwrap();
        }
        fs::write(directory.path().join("console"), "").unwrap();
        let setup = Self(directory);
        let secret = setup.make_secret("secret", &[]);
        setup.make_secret("worker-credential", &["--worker".as_ref(), secret.as_os_str()]);
        for target in TARGETS {
            setup.unit(&format!("{target}.target"), "[Unit]\nDefaultDependencies=no\n");
        }
        setup
    }

    fn make_secret(&self, name: &str, more: &[&std::ffi::OsStr]) -> PathBuf {
        let output = Command::new(program()).args(["secret", "generate"]).args(more).timed_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let path = self.0.path().join("etc").join(name);
        fs::write(&path, output.stdout).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(&path, mode).unwrap();
        path
    }

    /// Adds a file to `/etc/phalanx`.
    pub(crate) fn config(&self, name: &str, text: &str) {
        fs::write(self.0.path().join("etc").join(name), text).unwrap();
    }

    /// Adds a unit or a drop-in, with its paths adapted to the machine.
    pub(crate) fn unit(&self, name: &str, text: &str) {
        let text = PATH_OVERRIDES
            .iter()
            .fold(text.to_owned(), |text, (original, replacement)| text.replace(original, replacement));
        let path = self.0.path().join("units").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Adds a unit from `deploy/systemd`.
    pub(crate) fn shipped_unit(&self, name: &str) {
        self.unit(name, &fs::read_to_string(deploy().join("systemd").join(name)).unwrap());
    }

    /// Enables `services`, as `systemctl enable` would, and starts the machine.
    pub(crate) fn start(self, services: &[&str]) -> Machine {
        let wants = self.0.path().join("units/multi-user.target.wants");
        fs::create_dir(&wants).unwrap();
        for service in services {
            let (kind, instance) = service.split_once('@').unwrap_or((service, ""));
            let unit =
                if instance.is_empty() { format!("{kind}.service") } else { format!("{kind}@.service") };
            std::os::unix::fs::symlink(format!("../{unit}"), wants.join(format!("{service}.service")))
                .unwrap();
        }
        let number = STARTED.fetch_add(1, Ordering::Relaxed);
        let cgroup = cgroup_root().join(format!("phalanx-machine-{}-{number}", std::process::id()));
        fs::create_dir(&cgroup).unwrap();
        let log = fs::File::create(self.0.path().join("log")).unwrap();
        // Enter a new cgroup first. It becomes the root of the machine's cgroup namespace.
        let enter = "echo $$ > \"$GROUP/cgroup.procs\" && exec unshare --mount --pid --cgroup --uts --ipc --net \
                     --fork --kill-child --mount-proc sh -c \"$BOOT\"";
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "sh", "-c", enter])
            .envs([("GROUP", cgroup.as_path()), ("FOLDER", self.0.path()), ("PROGRAM", &program())])
            .env("BOOT", BOOT)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let process = Process::spawn(&mut command).unwrap();
        Machine { directory: self.0, cgroup, process }
    }
}

impl Machine {
    /// Runs a command in the machine and returns its stdout. Returns `None` if the command fails or the
    /// machine has no PID 1 yet.
    pub(crate) fn run(&self, command: &[&str]) -> Option<String> {
        let pid = self.process.id();
        let first = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        let mut enter = Command::new("nsenter");
        enter.args(["--target", first.trim(), "--mount", "--pid", "--net", "--uts", "--ipc", "--"]);
        let output = enter.args(command).env_remove("NOTIFY_SOCKET").timed_output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Returns a property of a unit, or an empty string if it cannot be read.
    pub(crate) fn property(&self, unit: &str, name: &str) -> String {
        self.run(&["systemctl", "show", unit, "--value", "--property", name]).unwrap_or_default()
    }

    /// Waits until systemd reports that the machine and all its services have started.
    pub(crate) async fn wait_started(&self) {
        until("the machine has started", async || {
            // `is-system-running` exits with an error during boot.
            let state = self.run(&["sh", "-c", "systemctl is-system-running; true"]).unwrap_or_default();
            if state == "running" { Ok(()) } else { Err(state) }
        })
        .await;
    }

    /// Returns the machine's log and console output, for diagnosing a failure.
    pub(crate) fn logs(&self) -> String {
        let mut logs = String::new();
        for file in ["log", "console"] {
            let text = fs::read_to_string(self.directory.path().join(file)).unwrap_or_default();
            let _ = writeln!(logs, "{file}:\n{text}");
        }
        logs
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.logs());
        }
        self.process.kill();
        // The kernel kills the rest of a PID namespace shortly after PID 1 exits, so the cgroup may still be
        // busy.
        let is_busy = || remove(&self.cgroup).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
        if let Err(error) = test_kit::poll(test_kit::TIMEOUT, "the cgroup is empty", || !is_busy()) {
            eprintln!("{error}");
        }
    }
}

/// Removes a cgroup and its descendants.
fn remove(cgroup: &Path) -> io::Result<()> {
    for entry in fs::read_dir(cgroup)?.flatten() {
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    fs::remove_dir(cgroup)
}

/// Returns the mount point of the cgroup v2 hierarchy.
fn cgroup_root() -> PathBuf {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let mount = mounts.lines().map(|line| line.split(' ')).find_map(|mut fields| {
        let path = fields.nth(1)?;
        (fields.next() == Some("cgroup2")).then(|| PathBuf::from(path))
    });
    mount.expect("this test needs cgroup v2")
}
