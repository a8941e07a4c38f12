//! Capabilities that some tests need from the machine, such as mounting a disk.
//!
//! Each capability is probed, because permissions, kernels and sandboxes differ.

use std::path::Path;
use std::process::{Command as Process, Stdio};

use super::left_out::Tests;

/// A capability that not every machine has, and the tests that need it.
#[derive(Debug)]
struct Right {
    is_given: fn() -> bool,
    /// The reason that is reported when the tests are skipped.
    refused: &'static str,
    tests: &'static [Tests],
}

const RIGHTS: &[Right] = &[
    Right {
        is_given: can_make_namespaces,
        refused: "cannot create a network namespace (run as root)",
        tests: &[Tests::Binary("multicast_netns"), Tests::Binary("namespaces")],
    },
    Right {
        is_given: can_translate_addresses,
        refused: "cannot create a NAT router (run as root; Debian: apt-get install iptables)",
        tests: &[Tests::Within("whereabouts::behind_routers")],
    },
    Right {
        is_given: can_run_containers,
        refused: "cannot run containers (run as root)",
        tests: &[Tests::Binary("docker")],
    },
    Right {
        is_given: has_podman,
        refused: "podman is missing (Debian: apt-get install podman)",
        tests: &[Tests::Within("podman::")],
    },
    Right {
        is_given: can_mount,
        refused: "cannot mount a file system (run as root)",
        tests: &[Tests::Binary("disks"), Tests::Within("files::going_on::a_full_disk")],
    },
    Right {
        is_given: can_group,
        refused: "cannot create a version 1 cgroup (run as root)",
        tests: &[
            Tests::Within("process::cgroups::"),
            Tests::Within("limits::a_limit_that_the_daemon_cannot_hold"),
        ],
    },
    Right {
        is_given: can_count_processes,
        refused: "cannot create a cgroup with the pids controller (run as root)",
        tests: &[Tests::Within("process::permits::in_control_groups")],
    },
    Right {
        is_given: is_root,
        refused: "cannot run programs as another user (run as root)",
        tests: &[Tests::Within("process::permits::as_another_user")],
    },
    Right {
        is_given: has_systemd,
        refused: "systemd-analyze is missing (Debian: apt-get install systemd)",
        tests: &[Tests::Within("units::systemd_finds_nothing_wrong")],
    },
    Right {
        is_given: can_start_machines,
        refused: "cannot run systemd as PID 1 of a namespace (run as root; Debian: apt-get install systemd)",
        tests: &[Tests::Within("boot::")],
    },
    Right {
        is_given: has_node,
        refused: "node is missing (Debian: apt-get install nodejs)",
        tests: &[Tests::Within("boot::programs_that_compile")],
    },
];

/// Returns the tests that this machine cannot run, each with the reason.
pub(super) fn refused() -> impl Iterator<Item = (Tests, String)> {
    let refused = RIGHTS.iter().filter(|right| !(right.is_given)());
    refused.flat_map(|right| right.tests.iter().map(|tests| (*tests, right.refused.to_owned())))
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

/// Returns whether a file system can be mounted, by trying it in a temporary mount namespace.
fn can_mount() -> bool {
    succeeds(Process::new("unshare").args(["--mount", "mount", "-t", "tmpfs", "tmpfs", "/mnt"]))
}

/// Returns whether a version 1 cgroup can be created for each controller that the tests use.
fn can_group() -> bool {
    ["memory", "pids", "cpu"].iter().all(|controller| can_group_in(&format!("/sys/fs/cgroup/{controller}")))
}

/// Returns whether a cgroup with the pids controller can be created. With cgroup v2, the root must delegate
/// that controller.
fn can_count_processes() -> bool {
    let handed_down = std::fs::read_to_string("/sys/fs/cgroup/cgroup.subtree_control").unwrap_or_default();
    can_group_in("/sys/fs/cgroup/pids")
        || (handed_down.split_whitespace().any(|name| name == "pids") && can_group_in("/sys/fs/cgroup"))
}

fn can_group_in(hierarchy: &str) -> bool {
    let group = format!("{hierarchy}/phalanx-try-{}", std::process::id());
    std::fs::create_dir(&group).and_then(|()| std::fs::remove_dir(&group)).is_ok()
}

pub(super) fn is_root() -> bool {
    let id = Process::new("id").arg("-u").stdin(Stdio::null()).output();
    id.is_ok_and(|id| id.stdout.trim_ascii() == b"0")
}

fn has_systemd() -> bool {
    succeeds(Process::new("systemd-analyze").arg("--version"))
}

fn has_podman() -> bool {
    succeeds(Process::new("podman").arg("--version"))
}

/// Returns whether Node.js is in one of the directories where agents look up programs that are allowed by
/// name.
fn has_node() -> bool {
    ["/usr/local/bin/node", "/usr/bin/node", "/bin/node"].iter().any(|path| Path::new(path).exists())
}

/// Returns whether systemd can boot in a set of namespaces, by trying the setup in temporary ones.
fn can_start_machines() -> bool {
    let mount =
        "mount -t cgroup2 cgroup2 /mnt && mount -t tmpfs tmpfs /run && /lib/systemd/systemd --version";
    let groups = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"];
    let version_2 = groups.iter().find(|group| Path::new(group).join("cgroup.controllers").exists());
    let unshare = ["--mount", "--pid", "--cgroup", "--uts", "--ipc", "--net", "--fork", "--mount-proc"];
    version_2.is_some_and(|group| can_group_in(group))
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
    let has_groups = Path::new("/sys/fs/cgroup/devices").exists() // version 1
        || Path::new("/sys/fs/cgroup/cgroup.controllers").exists(); // version 2
    has_groups && succeeds(Process::new("unshare").args(unshare))
}

fn succeeds(command: &mut Process) -> bool {
    let silent = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    silent.status().is_ok_and(|status| status.success())
}
