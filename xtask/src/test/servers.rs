//! The real servers and tools that some tests run. They come from Debian packages, which are installed
//! automatically when running as root.

use std::path::Path;
use std::process::{Command as Process, Stdio};

use super::machine::is_root;
use super::skipped::Tests::{self, Module, Within};

/// A program that some tests need.
#[derive(Debug)]
struct Server {
    /// The program's name, which is looked up in `PROGRAM_DIRS`, or the absolute path of a file.
    program: &'static str,
    /// The Debian package that provides the program.
    package: &'static str,
    /// The tests that need the program.
    tests: &'static [Tests],
}

const SERVERS: &[Server] = &[
    Server { program: "knotd", package: "knot", tests: &[Module("dns")] },
    Server { program: "dnsmasq", package: "dnsmasq-base", tests: &[Module("dns")] },
    Server { program: "etcd", package: "etcd-server", tests: &[Module("etcd")] },
    Server { program: "kubectl", package: "kubernetes-client", tests: &[Within("kubernetes::kubectl_")] },
    Server { program: "squid", package: "squid", tests: &[Within("proxy::tests::squid_")] },
    Server { program: "haproxy", package: "haproxy", tests: &[Within("service_tutorial::")] },
    Server { program: "ip", package: "iproute2", tests: &[Module("multicast_netns"), Module("namespaces")] },
    Server { program: "iptables", package: "iptables", tests: &[] },
    Server { program: "vde_switch", package: "vde-switch", tests: &[] },
    Server { program: "wirefilter", package: "vde-wirefilter", tests: &[] },
    Server { program: "dockerd", package: "docker.io", tests: &[Module("docker")] },
    Server { program: "busybox", package: "busybox-static", tests: &[Module("docker")] },
    Server {
        program: "promtool",
        package: "prometheus",
        tests: &[Within("deploy::metrics::promtool::"), Within("prometheus::")],
    },
    Server {
        program: "faketime",
        package: "faketime",
        tests: &[Within("stored::version_0_1_"), Within("unattended::")],
    },
    Server { program: "bwa", package: "bwa", tests: &[Within("variant_calling::")] },
    Server { program: "samtools", package: "samtools", tests: &[Within("variant_calling::")] },
    Server { program: "bcftools", package: "bcftools", tests: &[Within("variant_calling::")] },
    Server { program: "chromium", package: "chromium", tests: &[Module("browser")] },
    Server {
        program: "python3",
        package: "python3",
        tests: &[Within("process::inherited::programs_cannot_open")],
    },
    Server { program: PAHO, package: "python3-paho-mqtt", tests: &[Module("paho"), Module("clients")] },
    Server {
        program: "mosquitto_sub",
        package: "mosquitto-clients",
        tests: &[
            Within("topics::mosquitto::"),
            Within("manual::the_commands_of_the_pages"),
            Module("clients"),
        ],
    },
];

/// The file of the Paho MQTT client for Python that tests use.
const PAHO: &str = "/usr/lib/python3/dist-packages/paho/mqtt/client.py";

/// The directories to search for programs, including the `sbin` ones that are not in every user's `PATH`.
const PROGRAM_DIRS: &[&str] =
    &["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/bin", "/bin"];

/// Installs the missing packages, if running as root on a machine with apt.
pub(super) fn install() {
    let packages: Vec<&str> = missing().map(|server| server.package).collect();
    if packages.is_empty() || !may_install() {
        return;
    }
    println!("==> servers: apt-get install {}", packages.join(" "));
    let apt = |arguments: &[&str]| {
        let mut apt = Process::new("apt-get");
        apt.args(arguments).args(["--yes", "--quiet", "--no-install-recommends"]);
        // Keep the packages from starting their services. Each test starts its own server.
        apt.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1").stdin(Stdio::null());
        apt.status().is_ok_and(|status| status.success())
    };
    // The package lists may be stale or missing. Update them only if the first attempt fails.
    let arguments = [&["install"], &packages[..]].concat();
    let installed = apt(&arguments) || (apt(&["update"]) && apt(&arguments));
    println!("<== servers {}\n", if installed { "installed" } else { "NOT installed" });
}

/// Returns the tests whose server is missing, each with advice on what to install.
pub(super) fn without_server() -> impl Iterator<Item = (Tests, String)> {
    missing().flat_map(|server| {
        let reason = format!("{} is missing (Debian: apt-get install {})", server.program, server.package);
        server.tests.iter().map(move |tests| (*tests, reason.clone()))
    })
}

fn missing() -> impl Iterator<Item = &'static Server> {
    let is_installed =
        |program: &str| PROGRAM_DIRS.iter().any(|directory| Path::new(directory).join(program).exists());
    SERVERS.iter().filter(move |server| !is_installed(server.program))
}

/// Returns whether this process runs as root on a machine with apt.
fn may_install() -> bool {
    let apt = Process::new("apt-get").arg("--version").stdin(Stdio::null()).stdout(Stdio::null()).status();
    is_root() && apt.is_ok_and(|status| status.success())
}
