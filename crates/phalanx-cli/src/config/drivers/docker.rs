//! The Docker driver's settings, which define what callers may do with the machine's Docker daemon.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use super::super::settings::Reader;
use super::{AbsolutePath, Access};
use crate::size::Size;

/// Settings of the Docker driver.
#[derive(Debug)]
#[cfg_attr(not(feature = "docker"), allow(dead_code, reason = "no driver reads the settings"))]
pub(crate) struct Docker {
    pub(crate) socket: PathBuf,
    pub(crate) images: Vec<String>,
    pub(crate) pull: bool,
    pub(crate) archive_bytes_max: Option<u64>,
    pub(crate) memory_bytes_max: Option<u64>,
    pub(crate) cpu_percent_max: Option<u32>,
    pub(crate) processes_max: u32,
    pub(crate) networks: Vec<String>,
    pub(crate) ports: Option<Ports>,
    pub(crate) directories: Vec<(PathBuf, Access)>,
    pub(crate) volumes: Vec<(String, Access)>,
    pub(crate) exec: bool,
    pub(crate) privileged: bool,
    pub(crate) kept_max: u32,
    pub(crate) containers_max: u32,
    pub(crate) log_bytes_max: u64,
    pub(crate) daemon_away_max: Duration,
    pub(crate) reports_orphans: bool,
}

/// The host ports that containers may publish, and the host address to publish them on.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(not(feature = "docker"), allow(dead_code, reason = "no driver reads the settings"))]
pub(crate) struct Ports {
    pub(crate) address: IpAddr,
    pub(crate) ports: RangeInclusive<u16>,
}

/// A range of ports that is not empty.
pub(super) struct PortRange(pub(super) RangeInclusive<u16>);

impl FromStr for PortRange {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = "invalid port range: use FIRST-LAST, such as 20000-29999";
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0).ok_or(invalid);
        let ports = port(first)?..=port(last)?;
        if ports.is_empty() { Err(invalid) } else { Ok(Self(ports)) }
    }
}

impl FromStr for Ports {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = "invalid port range: use IP:FIRST-LAST, such as 127.0.0.1:8000-8999";
        let (address, ports) = text.rsplit_once(':').ok_or(invalid)?;
        let address = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
        let PortRange(ports) = ports.parse().map_err(|_| invalid)?;
        Ok(Self { address: address.parse().map_err(|_| invalid)?, ports })
    }
}

/// Whether containers left from an earlier run of the agent are reported (`true`) or removed (`false`).
struct Orphans(bool);

impl FromStr for Orphans {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "remove" => Ok(Self(false)),
            "report" => Ok(Self(true)),
            _ => Err("use remove or report"),
        }
    }
}

/// Reads the Docker driver's settings. Returns `None` if no image is allowed.
pub(super) fn read(reader: &mut Reader<'_>, cores: u32) -> Option<Docker> {
    let size = |reader: &mut Reader<'_>, name| reader.one::<Size>(name).map(|size| size.0);
    let docker = Docker {
        socket: reader.one_or("drivers.docker.socket", AbsolutePath(PathBuf::new())).0,
        images: reader.all("drivers.docker.images"),
        pull: reader.one_or("drivers.docker.pull", false),
        archive_bytes_max: size(reader, "drivers.docker.archive-bytes-max"),
        memory_bytes_max: size(reader, "drivers.docker.memory-max"),
        cpu_percent_max: reader.one("drivers.docker.cpu-percent-max"),
        processes_max: reader.one_or("drivers.docker.processes-max", 0),
        networks: reader.all("drivers.docker.networks"),
        ports: reader.one("drivers.docker.ports"),
        directories: directories(reader),
        volumes: volumes(reader),
        exec: reader.one_or("drivers.docker.exec", false),
        privileged: reader.one_or("drivers.docker.privileged", false),
        kept_max: reader.one_or("drivers.docker.kept-max", 0),
        containers_max: reader.one_or("drivers.docker.containers-max", cores.max(16)),
        log_bytes_max: size(reader, "drivers.docker.log-bytes-max").unwrap_or_default(),
        daemon_away_max: reader.duration("drivers.docker.daemon-away-max"),
        reports_orphans: reader.one_or("drivers.docker.orphans", Orphans(false)).0,
    };
    if docker.images.is_empty() {
        return None;
    }
    // Without a fixed node name, the agent would not recognize its containers after a restart.
    if reader.layers.given("node").is_none() {
        let message = "the Docker driver labels containers with the node's name: set node";
        reader.add_error("drivers.docker.images", message.to_owned());
    }
    Some(docker)
}

fn directories(reader: &mut Reader<'_>) -> Vec<(PathBuf, Access)> {
    let read = reader.all::<AbsolutePath>("drivers.docker.read").into_iter();
    let read = read.map(|path| (path.0, Access::Read)).collect::<Vec<_>>();
    let written = reader.all::<AbsolutePath>("drivers.docker.read-write").into_iter();
    read.into_iter().chain(written.map(|path| (path.0, Access::ReadWrite))).collect()
}

fn volumes(reader: &mut Reader<'_>) -> Vec<(String, Access)> {
    let read = reader.all::<String>("drivers.docker.volumes-read").into_iter();
    let read = read.map(|volume| (volume, Access::Read)).collect::<Vec<_>>();
    let written = reader.all::<String>("drivers.docker.volumes-read-write").into_iter();
    read.into_iter().chain(written.map(|volume| (volume, Access::ReadWrite))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_have_an_address_and_a_range() {
        let ports = |text: &str| text.parse::<Ports>().map(|ports| (ports.address.to_string(), ports.ports));
        assert_eq!(ports("127.0.0.1:8000-8999"), Ok(("127.0.0.1".to_owned(), 8_000..=8_999)));
        assert_eq!(ports("[::1]:80"), Ok(("::1".to_owned(), 80..=80)));
        for wrong in ["80", "127.0.0.1", "127.0.0.1:9-8", "127.0.0.1:0", "host:80", "127.0.0.1:80-"] {
            assert!(ports(wrong).is_err(), "{wrong}");
        }
    }
}
