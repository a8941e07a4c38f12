//! One host of a lab: its files, its processes and its link.
//!
//! A host is a network namespace, a user ID and a directory. Every command mounts that directory again, so no
//! process has to keep the host alive.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use test_kit::{Agent, CommandOutput, Host, Launcher, Network, poll, shell};

use super::layout::{Limitation, Role, UNMOUNTED};

/// How long to wait for a condition on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

/// The script that enters a host from its directory. Its arguments are the host name, the user ID and a command.
/// Every step uses `exec`, so the command gets the caller's streams and signals.
const ENTER: &str = r#"set -e
    name=$1 user=$2; shift 2
    echo "$name" > /proc/sys/kernel/hostname
    mount -n -t tmpfs -o mode=755 lab /run
    mkdir /run/bin
    mount -n --bind bin /run/bin
    for file in passwd group hosts; do mount -n --bind etc/$file /etc/$file; done
    mount -n --bind disk/home /home
    mount -n --bind disk/tmp /tmp
    mount -n --bind disk/tmp /var/tmp
    mount -n --bind memory/shm /dev/shm
    [ ! -d mnt ] || mount -n --bind mnt /mnt
    [ ! -d memory/whiteouts ] || mount -n -t overlay -o lowerdir=memory/whiteouts:/usr/bin lab /usr/bin
    cd /home
    exec setpriv --reuid "$user" --regid "$user" --clear-groups env -i HOME=/home USER=lab LANG=C.UTF-8 \
        TERM="${TERM:-dumb}" PATH=/run/bin:/usr/local/bin:/usr/bin:/usr/sbin "$@""#;

/// The files in a host's directory that record its state between invocations.
const PID: &str = "pid";
const FROZEN: &str = "frozen";
const COMMAND: &str = "command";
const CUT: &str = "cut";
const LINK: &str = "link";
const BLOCKED: &str = "blocked";
const DISK_SIZE: &str = "disk-size";

#[derive(Debug)]
pub(super) struct Machine<'a> {
    pub(super) name: &'static str,
    pub(super) role: Role,
    pub(super) limitation: Option<Limitation>,
    pub(super) user: u32,
    pub(super) directory: PathBuf,
    pub(super) host: Host,
    pub(super) network: &'a Network,
}

impl Machine<'_> {
    /// Creates the host. Hosts must be created in the order of their addresses.
    pub(super) fn create(&self) -> Result<(), String> {
        let host = self.network.add_host(0)?;
        shell(&format!("mkdir {}", self.directory.display()))?;
        self.script("mkdir disk memory snapshots; mount -t tmpfs lab memory; mkdir -m 1777 memory/shm")?;
        self.script(&format!(
            "umask 022; mkdir bin etc; cp /etc/passwd /etc/group etc
             echo lab:x:{0}:{0}::/home:/bin/bash >> etc/passwd; echo lab:x:{0}: >> etc/group
             printf '127.0.0.1 localhost\\n127.0.1.1 {1}\\n' > etc/hosts",
            self.user, self.name
        ))?;
        match self.limitation {
            None => {}
            Some(Limitation::Nat) => drop(host.add_nat(&[])?),
            Some(Limitation::SmallDisk { mebibytes }) => self.set_disk(mebibytes)?,
            Some(Limitation::MissingProgram(name)) => {
                self.script(&format!("mkdir -m 755 memory/whiteouts; mknod memory/whiteouts/{name} c 0 0"))?;
            }
            Some(Limitation::SlowLink { kilobits, round_trip_ms }) => {
                self.set_link(kilobits, round_trip_ms)?
            }
        }
        self.script(&format!("mkdir -m 1777 disk/tmp; install -d -m 700 -o {0} -g {0} disk/home", self.user))
    }

    /// Gives the host a `/mnt`, which is the lab's shared directory unless the host is [`UNMOUNTED`].
    pub(super) fn mount_shared_directory(&self) -> Result<(), String> {
        if UNMOUNTED.contains(&self.name) {
            self.script(&format!("install -d -o {0} -g {0} mnt", self.user))
        } else {
            self.script(&format!("chown {0}:{0} ../mnt; ln -s ../mnt mnt", self.user))
        }
    }

    /// Runs a script as root in the host's directory, outside the host.
    fn script(&self, script: &str) -> Result<(), String> {
        shell(&format!("cd {}; {script}", self.directory.display())).map(drop)
    }

    fn read(&self, file: &str) -> Option<String> {
        Some(fs::read_to_string(self.directory.join(file)).ok()?.trim().to_owned())
    }

    /// Returns a launcher of `program` as the host's user.
    pub(super) fn launcher(&self, program: &str) -> Result<Launcher, String> {
        self.check_not_frozen()?;
        let enter = ["unshare", "--uts", "--ipc", "--mount", "sh", "-c", ENTER, "sh"];
        let launcher = Launcher::new(program, &self.directory).wrapped(&self.host.namespace.wrapper());
        Ok(launcher.wrapped(&enter).wrapped(&[self.name, &self.user.to_string()]))
    }

    fn check_not_frozen(&self) -> Result<(), String> {
        self.read(FROZEN).map_or(Ok(()), |_| Err(format!("{} is frozen; thaw it first", self.name)))
    }

    /// Runs a script that must succeed on the host.
    pub(super) fn run(&self, script: &str) -> Result<CommandOutput, String> {
        let output = self.launcher("timeout")?.run(&[&TIMEOUT.as_secs().to_string(), "sh", "-ec", script]);
        output.with_code(0).map_err(|error| format!("`{script}` failed on {}: {error}", self.name))
    }

    /// Copies files and directories into the home directory.
    pub(super) fn put(&self, paths: &[&str]) -> Result<(), String> {
        let mut copy = Command::new("cp");
        copy.args(["-aH", "--remove-destination", "--"]).args(paths).arg(self.directory.join("disk/home"));
        let copied = CommandOutput::of(&mut copy)?.with_code(0);
        // A running node may delete a file while `find` lists it.
        let chown = format!("! -uid {0} -exec chown -h {0}:{0} {{}} +", self.user);
        self.script(&format!("find disk/home -ignore_readdir_race {chown}"))?;
        copied.map(drop).map_err(|error| format!("cannot copy to {}: {error}", self.name))
    }

    /// Returns the process ID of the node, if it runs.
    fn node(&self) -> Result<Option<u32>, String> {
        let processes = self.host.namespace.processes()?;
        Ok(self.read(PID).and_then(|id| id.parse().ok()).filter(|id| processes.contains(id)))
    }

    /// Starts the node with `command`, or else with the configuration from `phalanx init`. Waits until the node
    /// responds, because it may be unable to become ready before other nodes start.
    pub(super) fn start(&self, command: &[&str]) -> Result<(), String> {
        if self.node()?.is_some() {
            return Err(format!("{} is already running", self.name));
        }
        let (config, resources) = match self.role {
            Role::Control => (".config/phalanx/control.toml", None),
            Role::Worker(cores) => (
                ".config/phalanx/worker.toml",
                Some(format!("PHALANX_RESOURCES=cores={cores},memory={cores}GiB")),
            ),
            Role::Laptop(_) => return Err(format!("{} has no node to start", self.name)),
        };
        let command = if command.is_empty() { &["phalanx", "agent", "--config", config] } else { command };
        let line = [&["env"], resources.as_deref().as_slice(), command].concat();
        let mut agent = self.launcher("setsid")?.spawn("node", &line)?;
        self.script(&format!("echo {} > {PID}", agent.id()))?;
        self.wait_until_responding(&mut agent)
            .map_err(|error| format!("cannot start {}: {error}\n{}", self.name, agent.log().trim_end()))?;
        // The node outlives this process.
        std::mem::forget(agent);
        Ok(())
    }

    /// Records the command for [`Self::restart`].
    pub(super) fn save_command(&self, command: &[&str]) -> Result<(), String> {
        let words: String = command.iter().flat_map(|word| [word, "\0"]).collect();
        fs::write(self.directory.join(COMMAND), words)
            .map_err(|error| format!("cannot save the command: {error}"))
    }

    /// Starts the node as the last `lab start` did.
    pub(super) fn restart(&self) -> Result<(), String> {
        self.start(&self.read(COMMAND).unwrap_or_default().split_terminator('\0').collect::<Vec<_>>())
    }

    fn wait_until_responding(&self, agent: &mut Agent) -> Result<(), String> {
        poll(TIMEOUT, "the node responds", || match agent.try_wait() {
            Ok(Some(status)) => Ok(Err(format!("the node has exited ({status})"))),
            _ => self.run("phalanx status").map(|_| Ok(())),
        })?
    }

    /// Stops the node gracefully, and then kills the remaining processes.
    pub(super) fn stop(&self) -> Result<(), String> {
        self.check_not_frozen()?;
        if let Some(id) = self.node()? {
            shell(&format!("kill -TERM {id}"))?;
            poll(TIMEOUT, &format!("{} has stopped", self.name), || self.node() == Ok(None))?;
        }
        self.kill()
    }

    pub(super) fn kill(&self) -> Result<(), String> {
        // Once frozen, no process can react to the death of another.
        self.host.namespace.freeze()?;
        self.host.namespace.kill()?;
        self.script(&format!("rm -f {PID} {FROZEN}; find memory/shm -mindepth 1 -delete"))
    }

    pub(super) fn freeze(&self) -> Result<(), String> {
        self.script(&format!("touch {FROZEN}"))?;
        self.host.namespace.freeze()
    }

    pub(super) fn thaw(&self) -> Result<(), String> {
        self.host.namespace.signal("CONT")?;
        self.script(&format!("rm -f {FROZEN}"))
    }

    /// Copies the disk. The host is frozen meanwhile, so the copy is what a crash would have left.
    pub(super) fn snapshot(&self, label: &str) -> Result<(), String> {
        let was_frozen = self.read(FROZEN).is_some();
        self.freeze()?;
        let copied = self.script(&format!(
            "cd snapshots; rm -rf .new; cp -a ../disk .new; rm -rf {label}; mv .new {label}"
        ));
        if was_frozen { copied } else { self.thaw().and(copied) }
    }

    pub(super) fn check_snapshot(&self, label: &str) -> Result<(), String> {
        let exists = self.directory.join("snapshots").join(label).exists();
        if exists { Ok(()) } else { Err(format!("{} has no snapshot {label:?}", self.name)) }
    }

    /// Kills the host and replaces its disk. Returns whether its node was running.
    pub(super) fn restore(&self, label: &str) -> Result<bool, String> {
        let was_running = self.node()?.is_some();
        self.kill()?;
        self.script(&format!("rm -rf disk/home disk/tmp; cp -a snapshots/{label}/. disk"))?;
        Ok(was_running)
    }

    /// Sets the size of the disk. A disk without a limit first moves into memory, while the host is stopped.
    pub(super) fn set_disk(&self, mebibytes: u32) -> Result<(), String> {
        if mebibytes == 0 {
            return Err("a disk needs at least 1 MiB".to_owned());
        }
        let record = format!("echo {mebibytes} > {DISK_SIZE}");
        if self.read(DISK_SIZE).is_some() {
            return self.script(&format!("mount -o remount,size={mebibytes}m disk; {record}"));
        }
        let was_running = self.node()?.is_some();
        self.stop()?;
        let moved = self.script(&format!(
            "mv disk old; mkdir disk; mount -t tmpfs -o size={mebibytes}m lab disk
             cp -a old/. disk || {{ umount disk; mv -T old disk; exit 1; }}
             rm -rf old; {record}"
        ));
        if was_running { self.restart().and(moved) } else { moved }
    }

    /// Drops the packets from `other` without a response, as a firewall does.
    pub(super) fn block(&self, other: &Self) -> Result<(), String> {
        self.host.namespace.run(&format!("iptables --wait -A INPUT -s {} -j DROP", other.host.ip))?;
        self.script(&format!("printf '{} ' >> {BLOCKED}", other.name))
    }

    pub(super) fn unblock(&self) -> Result<(), String> {
        self.host.namespace.run("iptables --wait -F INPUT")?;
        self.script(&format!("rm -f {BLOCKED}"))
    }

    /// Moves the host to a switch of its own, which it shares with the other hosts that this process cuts off.
    /// The link stays up, so the host notices only that packets are lost.
    pub(super) fn cut(&self) -> Result<(), String> {
        self.script(&format!("echo cut{} > {CUT}", std::process::id()))?;
        self.attach()
    }

    pub(super) fn reconnect(&self) -> Result<(), String> {
        self.script(&format!("rm -f {CUT}"))?;
        self.attach()
    }

    /// Connects the host to its current switch, through the delay line if there is one.
    fn attach(&self) -> Result<(), String> {
        let (port, switch) = (&self.host.port, self.read(CUT).unwrap_or("switch0".to_owned()));
        self.network.switches().run(&format!(
            "attach() {{ ip link show $2 || ip link add $2 up type bridge; ip link set $1 up master $2; }}
             if ip link show {port}-far; then
                 attach {port} {port}-hub; attach {port}-near {port}-hub; attach {port}-far {switch}
             else
                 attach {port} {switch}
             fi"
        ))
    }

    /// Limits the rate in each direction, and adds a delay. Zero removes either limit.
    pub(super) fn set_link(&self, kilobits: u32, round_trip_ms: u32) -> Result<(), String> {
        let (port, switches) = (&self.host.port, self.network.switches());
        for (namespace, device) in [(&self.host.namespace, "eth0"), (&switches, port)] {
            namespace.run(&match kilobits {
                0 => format!("tc qdisc delete dev {device} root || true"),
                _ => format!(
                    "tc qdisc replace dev {device} root tbf rate {kilobits}kbit burst 16kb latency 200ms"
                ),
            })?;
        }
        // Not every kernel has netem, so wirefilter delays the packets between two tap devices.
        let relay = self.network.namespace(&format!("{port}-delay"));
        if relay.exists() {
            relay.remove()?;
            switches
                .run(&format!("ip link delete {port}-near || true; ip link delete {port}-far || true"))?;
        }
        if round_trip_ms > 0 {
            relay.create()?;
            let (directory, delay) = (self.directory.display(), f64::from(round_trip_ms) / 2.0);
            relay.run(&format!(
                "cd {directory}; rm -rf hub; exec > delay.log 2>&1
                 vde_switch --daemon --hub --tap {port}-near --sock {directory}/hub
                 setsid -f sh -c 'sleep infinity | wirefilter -v {directory}/hub:tap://{port}-far -d {delay}'"
            ))?;
            for end in ["near", "far"] {
                let line = format!("ip link set {port}-{end} netns {}", switches.name());
                poll(TIMEOUT, "the delay line has started", || relay.run(&line))?;
            }
        }
        let limits = [(kilobits, "kbit/s"), (round_trip_ms, "ms")].into_iter().filter(|limit| limit.0 > 0);
        let limits: Vec<_> = limits.map(|(number, unit)| format!("{number} {unit}")).collect();
        self.script(&format!("echo {} > {LINK}", limits.join(", ")))?;
        self.attach()
    }

    /// Returns the host's row in `lab status`.
    pub(super) fn status(&self) -> Result<[String; 5], String> {
        let state = match (self.read(FROZEN), self.role, self.node()?) {
            (Some(_), ..) => "frozen",
            (_, Role::Laptop(_), _) | (.., Some(_)) => "running",
            _ => "stopped",
        };
        let link = self.read(CUT).map(|_| "cut off".to_owned()).or(self.read(LINK));
        let link = link.filter(|link| !link.is_empty()).unwrap_or("fast".to_owned());
        let role = match self.role {
            Role::Control => "control node".to_owned(),
            Role::Worker(cores) => format!("{cores}-core worker"),
            Role::Laptop(role) => format!("login with role {role}"),
        };
        let mut description = match self.limitation {
            Some(Limitation::Nat) => format!("{role} behind NAT"),
            Some(Limitation::MissingProgram(name)) => format!("{role} without {name}"),
            Some(Limitation::SlowLink { .. } | Limitation::SmallDisk { .. }) | None => role,
        };
        description.extend(self.read(DISK_SIZE).map(|size| format!(" with a {size} MiB disk")));
        description.extend(self.read(BLOCKED).map(|hosts| format!("; blocks {hosts}")));
        Ok([self.name.to_owned(), self.host.ip.to_string(), state.to_owned(), link, description])
    }
}
