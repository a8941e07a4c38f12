//! A lab as a whole: its creation with `phalanx init`, and its removal.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use test_kit::{Launcher, Network, Process, poll, shell};

use super::layout::{HOSTS, Limitation, Role};
use super::machine::{Machine, TIMEOUT};
use crate::nemesis::check_voters;

/// The first user ID of the hosts. Debian reserves this range, so no account should use it.
const FIRST_USER: u32 = 61_000;

/// The file in a lab's directory that has the ID of the process that created the lab.
const CREATOR: &str = "creator";

/// The flag of `phalanx init` that a lab adds by default, and the lab's flag that prevents this.
const STRICT: &str = "--strict-state";
const NOT_STRICT: &str = "--no-strict-state";

/// The lab's flag for a shared file system, and the directory that holds its files.
pub(super) const SHARED_MOUNT: &str = "--shared-mount";
const MOUNT: &str = "mnt";

/// Keeps other processes from creating or removing a lab until the returned file is dropped.
fn lock() -> Result<File, String> {
    let path = "/run/phalanx-lab.lock";
    let file = File::create(path).and_then(|file| file.lock().map(|()| file));
    file.map_err(|error| format!("cannot lock {path}: {error}; run as root"))
}

/// A lab, which may or may not be up.
#[derive(Debug)]
pub(super) struct Lab {
    pub(super) name: String,
    pub(super) directory: PathBuf,
    network: Network,
}

impl Lab {
    /// Refers to the lab `name`, which must need no quotes in a shell script.
    pub(super) fn new(name: &str) -> Self {
        let id = format!("phalanx-lab-{name}");
        Self {
            name: name.to_owned(),
            directory: Path::new("/var/lib").join(&id),
            network: Network::named(id),
        }
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = Machine<'_>> {
        // With different users, hosts cannot signal each other's processes or reach their files through /proc.
        let hash = self.name.bytes().fold(0, |hash, byte| (hash * 31 + u32::from(byte)) % 293);
        // A shared file system needs the same user ID everywhere.
        let has_one_user = self.directory.join(MOUNT).exists();

        (1..).zip(HOSTS).map(move |(number, (name, role, limitation))| {
            let user = FIRST_USER + 10 * hash + if has_one_user { 0 } else { u32::from(number) };
            let host = self.network.host(number);
            let host = if limitation == Some(Limitation::Nat) { host.behind_nat() } else { host };
            let directory = self.directory.join(name);
            Machine { name, role, limitation, user, directory, host, network: &self.network }
        })
    }

    pub(super) fn machine(&self, name: &str) -> Result<Machine<'_>, String> {
        let unknown = || format!("unknown host {name:?}; the hosts are {}", HOSTS.map(|it| it.0).join(", "));
        self.machines().find(|machine| machine.name == name).ok_or_else(unknown)
    }

    pub(super) fn check_up(&self) -> Result<(), String> {
        if !self.network.switches().exists() {
            return Err(format!("the lab {} is not up; start it with `cargo xtask lab up`", self.name));
        }
        let entries = fs::read_dir(&self.directory).map(drop);
        entries.map_err(|error| format!("cannot read {}: {error}; run as root", self.directory.display()))
    }

    /// Returns a launcher of this executable, whose `lab` commands act on this lab.
    pub(super) fn xtask(&self) -> Result<Launcher, String> {
        let xtask = std::env::current_exe().map_err(|error| format!("cannot find xtask: {error}"))?;
        let mut launcher = Launcher::new(xtask, "/");
        launcher.variables.push((super::NAME_VARIABLE, self.name.clone()));
        Ok(launcher)
    }

    /// Creates the hosts and the cluster. Workers get `worker_flags`, and control nodes get `init_flags`.
    pub(super) fn up(
        &self,
        program: &Path,
        worker_flags: &[&str],
        init_flags: &[&str],
    ) -> Result<Cleanup, String> {
        let (name, directory) = (&self.name, self.directory.display());
        // The cleanup needs the lock, so it is declared first and dropped last.
        let cleanup = Cleanup::new(self)?;
        let _lock = lock()?;
        if self.directory.exists() {
            return Err(format!("the lab {name} already exists; take it down, or choose another --name"));
        }
        shell(&format!("mkdir -m 700 {directory}; echo {} > {directory}/{CREATOR}", std::process::id()))?;
        self.network.create(1)?;
        let has_mount = init_flags.contains(&SHARED_MOUNT);
        if has_mount {
            shell(&format!("mkdir -m 755 {directory}/{MOUNT}"))?;
        }
        for machine in self.machines() {
            machine.create()?;
            if has_mount {
                machine.mount_shared_directory()?;
            }
        }
        self.install(program, &HOSTS.map(|host| host.0))?;
        self.init_controls(init_flags)?;
        let first = self.machine(HOSTS[0].0)?;
        let line = first.run("phalanx invite workers")?.out;
        let token = line.split_whitespace().find(|word| word.starts_with("phalanx-join-"));
        let token = token.ok_or("`phalanx invite workers` printed no join token")?;
        let join = [&["phalanx", "init", "--allow-uploads", "--join", token], worker_flags].concat();
        for machine in self.machines() {
            match machine.role {
                Role::Control => {}
                Role::Worker(_) => machine.start(&join)?,
                Role::Laptop(role) => {
                    let invite = format!("phalanx invite operator {} --role {role} --out -", machine.name);
                    machine.run(&format!("echo {} | phalanx login -", first.run(&invite)?.out.trim()))?;
                }
            }
        }
        self.wait_until_ready()?;
        Ok(cleanup)
    }

    /// Makes `program` the `phalanx` of `hosts`. They share a copy, which later builds do not change.
    pub(super) fn install(&self, program: &Path, hosts: &[&str]) -> Result<(), String> {
        let copy = self.directory.join(format!("program-{}", std::process::id()));
        fs::copy(program, &copy).map_err(|error| format!("cannot copy {}: {error}", program.display()))?;
        let (directory, copy, hosts) = (self.directory.display(), copy.display(), hosts.join(" "));
        let link = format!("for host in {hosts}; do ln -f {copy} {directory}/$host/bin/phalanx; done");
        shell(&format!("chmod 755 {copy}; {link}; rm {copy}")).map(drop)
    }

    fn init_controls(&self, flags: &[&str]) -> Result<(), String> {
        let (first, mut init) = (self.machine(HOSTS[0].0)?, [&["phalanx", "init"], flags].concat());
        init.retain(|flag| ![STRICT, NOT_STRICT, SHARED_MOUNT].contains(flag));
        // The other nodes copy the setting. Versions before 0.1.14 do not have it.
        let is_strict = flags.contains(&STRICT)
            || (!flags.contains(&NOT_STRICT) && first.run("phalanx init --help")?.out.contains(STRICT));
        first.start(&[&init, is_strict.then_some(STRICT).as_slice()].concat())?;
        first.run("phalanx status --wait 60s")?;
        let secret = first.directory.join("disk/home").join(".config/phalanx/secret");
        let peer = ["--peer", &first.host.ip.to_string(), "--secret-file", "secret"];
        for machine in self.machines().filter(|machine| machine.role == Role::Control).skip(1) {
            machine.put(&[&secret.to_string_lossy()])?;
            machine.start(&[&init[..], &peer].concat())?;
            machine.run("rm secret; phalanx status --wait 60s")?;
        }
        poll(TIMEOUT, "all control nodes vote", || {
            check_voters(&first.run("phalanx state -o json")?.try_json()?)
        })
    }

    fn wait_until_ready(&self) -> Result<(), String> {
        let mut nodes = self.machines().filter(|machine| !matches!(machine.role, Role::Laptop(_)));
        nodes.try_for_each(|machine| machine.run("phalanx status --wait 60s").map(drop))
    }

    /// Removes whatever exists of the lab. With a `creator`, leaves a lab of any other process alone.
    pub(super) fn down(&self, creator: Option<&str>) -> Result<(), String> {
        let _lock = lock()?;
        let actual = fs::read_to_string(self.directory.join(CREATOR)).unwrap_or_default();
        if creator.is_some_and(|creator| creator != actual.trim()) {
            return Ok(());
        }
        self.network.remove()?;
        let script = format!(
            "for path in {0}/*/disk {0}/*/memory; do ! mountpoint -q $path || umount --lazy $path; done; rm -rf {0}",
            self.directory.display()
        );
        shell(&script).map(drop)
    }

    pub(super) fn print_status(&self) -> Result<(), String> {
        let header = Ok(["HOST", "ADDRESS", "STATE", "LINK", "DESCRIPTION"].map(str::to_owned));
        let mut text = String::new();
        for row in [header].into_iter().chain(self.machines().map(|machine| machine.status())) {
            let [host, address, state, link, description] = row?;
            text += &format!("{host:8} {address:10} {state:8} {link:19} {description}\n");
        }
        text += &format!("\nEach host has its disk and node.log in {}/HOST.\n", self.directory.display());
        // A reader such as `head` may have closed the pipe.
        let _ = std::io::stdout().write_all(text.as_bytes());
        Ok(())
    }
}

/// Takes a lab down on drop. A separate process does so when its input closes, and thus also if this process is
/// interrupted or killed.
#[derive(Debug)]
pub(super) struct Cleanup(Process);

impl Cleanup {
    fn new(lab: &Lab) -> Result<Self, String> {
        let xtask = lab.xtask()?.wrapped(&["setsid", "sh", "-c", r#"read -r line || exec "$@""#, "sh"]);
        let mut down = xtask.command(&["lab", "down", "--creator", &std::process::id().to_string()]);
        Process::spawn(down.stdin(Stdio::piped()).stdout(Stdio::null())).map(Self)
    }

    /// Leaves the lab up.
    pub(super) fn cancel(mut self) {
        self.0.kill();
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // Waiting closes the input. The process prints its own errors.
        let _ = self.0.wait();
    }
}
