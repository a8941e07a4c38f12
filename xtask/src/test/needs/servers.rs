//! The real servers and tools that some tests run, and their Debian packages.

use std::path::Path;

/// A program that some tests need.
#[derive(Debug)]
pub(super) struct Server {
    /// The name under which a test declares the need.
    name: &'static str,
    /// The program's name, which is looked up in `PROGRAM_DIRS`, or the absolute path of a file.
    file: &'static str,
    package: &'static str,
}

const fn program(name: &'static str, package: &'static str) -> Server {
    Server { name, file: name, package }
}

const SERVERS: &[Server] = &[
    program("bcftools", "bcftools"),
    program("busybox", "busybox-static"),
    program("bwa", "bwa"),
    program("chromium", "chromium"),
    program("dnsmasq", "dnsmasq-base"),
    program("dockerd", "docker.io"),
    program("etcd", "etcd-server"),
    program("faketime", "faketime"),
    program("haproxy", "haproxy"),
    program("ip", "iproute2"),
    program("iptables", "iptables"),
    program("knotd", "knot"),
    program("kubectl", "kubernetes-client"),
    program("mosquitto_sub", "mosquitto-clients"),
    program("promtool", "prometheus"),
    program("python3", "python3"),
    program("samtools", "samtools"),
    program("squid", "squid"),
    program("vde_switch", "vde-switch"),
    program("wirefilter", "vde-wirefilter"),
    Server { name: "venv", file: "/usr/share/python-wheels", package: "python3-venv" },
    Server {
        name: "paho",
        file: "/usr/lib/python3/dist-packages/paho/mqtt/client.py",
        package: "python3-paho-mqtt",
    },
];

/// The directories to search for programs, including the `sbin` ones that are not in every user's `PATH`.
const PROGRAM_DIRS: &[&str] =
    &["/usr/local/sbin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/bin", "/bin"];

pub(super) fn find(name: &str) -> Option<&'static Server> {
    SERVERS.iter().find(|server| server.name == name)
}

impl Server {
    pub(super) fn obstacle(&self) -> Option<String> {
        let has_other_browser = self.name == "chromium" && std::env::var_os("PHALANX_TEST_BROWSER").is_some();
        if is_installed(self.file) || has_other_browser {
            return None;
        }
        Some(format!(
            "{} is missing (cargo xtask install-tools, or apt-get install {})",
            self.name, self.package
        ))
    }
}

pub(super) fn is_installed(file: &str) -> bool {
    PROGRAM_DIRS.iter().any(|directory| Path::new(directory).join(file).exists())
}

/// Returns the Debian packages of the programs that this machine lacks.
pub(in crate::test) fn missing_packages() -> impl Iterator<Item = &'static str> {
    SERVERS.iter().filter(|server| !is_installed(server.file)).map(|server| server.package)
}
