//! Capabilities that some tests need from the machine, such as mounting a disk.
//!
//! Each capability is probed, because permissions, kernels and sandboxes differ.

use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command as Process, Stdio};

use super::servers::is_installed;

/// A capability that not every machine has, and that `cargo xtask install-tools` alone does not provide.
#[derive(Debug)]
pub(super) struct Capability {
    /// The name under which a test declares the need.
    name: &'static str,
    is_available: fn() -> bool,
    skip_reason: &'static str,
}

const CAPABILITIES: &[Capability] = &[
    Capability {
        name: "IPv6",
        is_available: || UdpSocket::bind("[::1]:0").is_ok(),
        skip_reason: "the loopback interface has no IPv6 address",
    },
    Capability {
        name: "network namespaces",
        is_available: can_make_namespaces,
        skip_reason: "cannot create a network namespace (run as root, after cargo xtask install-tools)",
    },
    Capability {
        name: "NAT",
        is_available: can_translate_addresses,
        skip_reason: "cannot create a NAT router (run as root, after cargo xtask install-tools)",
    },
    Capability {
        name: "docker",
        is_available: can_run_containers,
        skip_reason: "cannot run a Docker daemon (run as root, after cargo xtask install-tools)",
    },
    Capability {
        name: "podman",
        is_available: || is_installed("podman"),
        skip_reason: "podman is missing (Debian: apt-get install podman)",
    },
    Capability {
        name: "mounts",
        is_available: can_mount,
        skip_reason: "cannot mount a file system (run as root)",
    },
    Capability {
        name: "loop devices",
        is_available: can_mount_images,
        skip_reason: "cannot mount an ext4 image (run as root, with loop devices; Debian: apt-get install e2fsprogs)",
    },
    Capability {
        name: "Landlock",
        is_available: has_landlock,
        skip_reason: "cannot use Landlock (needs Linux 5.19, and perl to detect it)",
    },
    Capability {
        name: "cgroup v1",
        is_available: can_create_cgroups,
        skip_reason: "cannot create a version 1 cgroup (run as root)",
    },
    Capability {
        name: "pids cgroup",
        is_available: can_count_processes,
        skip_reason: "cannot create a cgroup with the pids controller (run as root)",
    },
    Capability {
        name: "root",
        is_available: is_root,
        skip_reason: "cannot act as another user, or override file permissions (run as root)",
    },
    Capability {
        name: "systemd-analyze",
        is_available: || is_installed("systemd-analyze"),
        skip_reason: "systemd-analyze is missing (Debian: apt-get install systemd)",
    },
    Capability {
        name: "systemd as init",
        is_available: can_boot_systemd,
        skip_reason: "cannot run systemd as PID 1 of a namespace (run as root; Debian: apt-get install systemd)",
    },
    Capability {
        name: "node",
        is_available: has_node,
        skip_reason: "node is missing (Debian: apt-get install nodejs)",
    },
    Capability {
        name: "npm",
        is_available: || is_installed("npm"),
        skip_reason: "npm is missing (Debian: apt-get install npm)",
    },
];

pub(super) fn find(name: &str) -> Option<&'static Capability> {
    CAPABILITIES.iter().find(|capability| capability.name == name)
}

impl Capability {
    pub(super) fn obstacle(&self) -> Option<String> {
        if (self.is_available)() { None } else { Some(self.skip_reason.to_owned()) }
    }
}

fn can_make_namespaces() -> bool {
    let namespace = format!("phalanx-try-{}", std::process::id());
    let made = succeeds(Process::new("ip").args(["netns", "add", &namespace]));
    made && succeeds(Process::new("ip").args(["netns", "delete", &namespace]))
}

/// Returns whether a NAT router can be set up, by trying it in a temporary network namespace.
fn can_translate_addresses() -> bool {
    let route = "echo 1 > /proc/sys/net/ipv4/ip_forward \
                 && iptables -t nat -A POSTROUTING -j MASQUERADE \
                 && iptables -t nat -A PREROUTING -p udp --dport 7000 -j DNAT --to-destination 10.0.2.15";
    succeeds(Process::new("unshare").args(["--net", "sh", "-c", route]))
}

/// Returns whether `landlock_create_ruleset` reports version 2 or later.
fn has_landlock() -> bool {
    succeeds(Process::new("perl").args(["-e", "exit(syscall(444, 0, 0, 1) < 2)"]))
}

/// Returns whether a file system can be mounted, by trying it in a temporary mount namespace.
fn can_mount() -> bool {
    succeeds(Process::new("unshare").args(["--mount", "mount", "-t", "tmpfs", "tmpfs", "/mnt"]))
}

fn can_mount_images() -> bool {
    let script = "mount -t tmpfs tmpfs /mnt && mkfs.ext4 /mnt/image 4M && mount -o loop /mnt/image /mnt";
    succeeds(Process::new("unshare").args(["--mount", "sh", "-c", script]))
}

/// Returns whether a version 1 cgroup can be created for each controller that the tests use.
fn can_create_cgroups() -> bool {
    ["memory", "pids", "cpu"]
        .iter()
        .all(|controller| can_create_cgroup_in(&format!("/sys/fs/cgroup/{controller}")))
}

/// Returns whether a cgroup with the pids controller can be created. With cgroup v2, the root must delegate
/// that controller.
fn can_count_processes() -> bool {
    let delegated = std::fs::read_to_string("/sys/fs/cgroup/cgroup.subtree_control").unwrap_or_default();
    can_create_cgroup_in("/sys/fs/cgroup/pids")
        || (delegated.split_whitespace().any(|name| name == "pids") && can_create_cgroup_in("/sys/fs/cgroup"))
}

fn can_create_cgroup_in(hierarchy: &str) -> bool {
    let group = format!("{hierarchy}/phalanx-try-{}", std::process::id());
    std::fs::create_dir(&group).and_then(|()| std::fs::remove_dir(&group)).is_ok()
}

/// Returns the free space of the file system that holds `directory`.
pub(in crate::test) fn free_megabytes(directory: &Path) -> Option<u64> {
    let output = Process::new("df").arg("-Pk").arg(directory).output().ok()?;
    let table = String::from_utf8(output.stdout).ok()?;
    let kibibytes: u64 = table.lines().nth(1)?.split_whitespace().nth(3)?.parse().ok()?;
    Some(kibibytes * 1024 / 1_000_000)
}

pub(in crate::test) fn is_root() -> bool {
    let id = Process::new("id").arg("-u").stdin(Stdio::null()).output();
    id.is_ok_and(|id| id.stdout.trim_ascii() == b"0")
}

/// Returns whether Node.js is in one of the directories where agents look up programs that are allowed by
/// name.
fn has_node() -> bool {
    ["/usr/local/bin/node", "/usr/bin/node", "/bin/node"].iter().any(|path| Path::new(path).exists())
}

/// Returns whether systemd can boot in a set of namespaces, by trying the setup in temporary ones.
fn can_boot_systemd() -> bool {
    let mount =
        "mount -t cgroup2 cgroup2 /mnt && mount -t tmpfs tmpfs /run && /lib/systemd/systemd --version";
    let groups = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"];
    let version_2 = groups.iter().find(|group| Path::new(group).join("cgroup.controllers").exists());
    let unshare = ["--mount", "--pid", "--cgroup", "--uts", "--ipc", "--net", "--fork", "--mount-proc"];
    version_2.is_some_and(|group| can_create_cgroup_in(group))
        && succeeds(Process::new("unshare").args(unshare).args(["sh", "-c", mount]))
}

/// Returns whether a Docker daemon could run containers. Tries the mounts that it makes in each container's
/// namespaces, and looks for the cgroups that it needs.
fn can_run_containers() -> bool {
    let mount = "mount -t tmpfs none /mnt && mount -t proc proc /mnt";
    let unshare = [
        "--mount",
        "--pid",
        "--net",
        "--uts",
        "--ipc",
        "--fork",
        "--propagation",
        "private",
        "sh",
        "-c",
        mount,
    ];
    let has_groups = Path::new("/sys/fs/cgroup/devices").exists() // cgroup v1
        || Path::new("/sys/fs/cgroup/cgroup.controllers").exists(); // cgroup v2
    is_installed("dockerd")
        && is_installed("busybox")
        && has_groups
        && succeeds(Process::new("unshare").args(unshare))
}

fn succeeds(command: &mut Process) -> bool {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}
