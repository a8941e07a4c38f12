//! The text syntax of container options, shared by the command line and job files.

use std::fmt;
use std::str::FromStr;

use phalanx_drivers::docker::{Mount, MountSource, Port, Protocol, Pull};

use super::writer::size;
use crate::forms::Size;

/// A port to publish, parsed from a text such as `8080:80` or `53:53/udp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortWord(pub Port);

impl FromStr for PortWord {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (ports, protocol) = match text.split_once('/') {
            None => (text, Protocol::Tcp),
            Some((ports, "tcp")) => (ports, Protocol::Tcp),
            Some((ports, "udp")) => (ports, Protocol::Udp),
            Some(_) => return Err("invalid port: use tcp or udp after the /"),
        };
        let invalid = "invalid port: use HOST:CONTAINER, such as 8080:80 or 53:53/udp";
        let (host, container) = ports.split_once(':').ok_or(invalid)?;
        let port = |text: &str| text.parse().ok().filter(|port| *port != 0).ok_or(invalid);
        Ok(Self(Port { container_port: port(container)?, host_port: port(host)?, protocol }))
    }
}

impl fmt::Display for PortWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Port { container_port, host_port, protocol } = self.0;
        let protocol = if protocol == Protocol::Udp { "/udp" } else { "" };
        write!(f, "{host_port}:{container_port}{protocol}")
    }
}

/// A container mount, parsed from a text such as `/srv/data:/data`, `volume:/data:ro` or `memory=64MiB:/tmp`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountWord(pub Mount);

impl FromStr for MountWord {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = "invalid mount: use SOURCE:TARGET, with :ro after it for read-only; the source is a path, the name of a volume, \
or memory=SIZE";
        let mut fields = text.split(':');
        let (source, target) = (fields.next().ok_or(invalid)?, fields.next().ok_or(invalid)?);
        let read_only = match (fields.next(), fields.next()) {
            (None, _) => false,
            (Some("ro"), None) => true,
            _ => return Err(invalid),
        };
        let source = match source.strip_prefix("memory=") {
            Some(size) => MountSource::Memory(size.parse::<Size>().map_err(|_| invalid)?.0),
            None if source.starts_with('/') => MountSource::Host(source.to_owned()),
            None if !source.is_empty() => MountSource::Volume(source.to_owned()),
            None => return Err(invalid),
        };
        let target = target.starts_with('/').then(|| target.to_owned()).ok_or(invalid)?;
        Ok(Self(Mount { source, target, read_only }))
    }
}

impl fmt::Display for MountWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Mount { source, target, read_only } = &self.0;
        match source {
            MountSource::Host(path) => f.write_str(path),
            MountSource::Volume(name) => f.write_str(name),
            MountSource::Memory(bytes) => write!(f, "memory={}", size(*bytes)),
        }?;
        write!(f, ":{target}{}", if *read_only { ":ro" } else { "" })
    }
}

/// An image pull policy, parsed from `never`, `missing` or `always`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PullWord(pub Pull);

impl FromStr for PullWord {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "never" => Ok(Self(Pull::Never)),
            "missing" => Ok(Self(Pull::IfNotPresent)),
            "always" => Ok(Self(Pull::Always)),
            _ => Err("use never, missing or always"),
        }
    }
}

impl fmt::Display for PullWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Pull::Never => "never",
            Pull::IfNotPresent => "missing",
            Pull::Always => "always",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_and_mounts_are_parsed() {
        let port = |text: &str| text.parse::<PortWord>().map(|parsed| parsed.0);
        let dns = Port { container_port: 53, host_port: 5353, protocol: Protocol::Udp };
        assert_eq!(port("5353:53/udp"), Ok(dns));
        assert_eq!(port("5353:53/tcp"), port("5353:53"));
        for invalid in ["80", "0:80", "80:0", "80:x", "80:80/sctp", "70000:80", "1:2:3"] {
            assert!(port(invalid).is_err(), "{invalid}");
        }
        let mount = |text: &str| text.parse::<MountWord>().map(|parsed| parsed.0);
        for (text, source, read_only) in [
            ("/srv:/data", MountSource::Host("/srv".to_owned()), false),
            ("data:/data:ro", MountSource::Volume("data".to_owned()), true),
            ("memory=64KiB:/data", MountSource::Memory(64 << 10), false),
        ] {
            assert_eq!(mount(text), Ok(Mount { source, target: "/data".to_owned(), read_only }), "{text}");
        }
        for invalid in ["/srv", ":/data", "/srv:data", "/srv:/data:rw", "/srv:/data:ro:ro", "memory=x:/tmp"] {
            assert!(mount(invalid).is_err(), "{invalid}");
        }
        assert_eq!("missing".parse(), Ok(PullWord(Pull::IfNotPresent)));
        assert!("sometimes".parse::<PullWord>().is_err());
    }
}
