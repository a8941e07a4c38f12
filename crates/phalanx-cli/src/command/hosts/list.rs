//! Parses the hosts of `--ssh`, from the command line and from files.

use std::fs::File;
use std::io::BufReader;
use std::net::Ipv6Addr;
use std::num::{NonZeroU16, NonZeroU32};
use std::path::PathBuf;

use clap::Args;
use phalanx_commands::staging::lines::Lines;

use super::host::{Host, Route};
use crate::exit::Failure;

const LINE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Args)]
pub(crate) struct SshArguments {
    /// Start temporary workers over SSH on these hosts: [CORES/][USER@]HOST[:PORT], @FILE, or : for this machine
    #[arg(long, value_name = "HOSTS")]
    ssh: Vec<String>,
    /// Option for `ssh -o`, such as IdentityFile=key.pem; can be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "ssh")]
    ssh_option: Vec<String>,
}

impl SshArguments {
    pub(crate) fn is_given(&self) -> bool {
        !self.ssh.is_empty()
    }

    /// Returns the hosts without repetitions. The list is empty only if `--ssh` is not given.
    pub(crate) fn hosts(&self) -> Result<Vec<Host>, Failure> {
        let mut hosts = Vec::new();
        for entry in self.ssh.iter().flat_map(|list| entries(list)) {
            let added = match entry.strip_prefix('@') {
                Some(path) => self.add_file(path, &mut hosts).map_err(|why| format!("{path}: {why}")),
                None => self.add(entry, &mut hosts),
            };
            added.map_err(|why| Failure::usage(format!("--ssh: {why}")))?;
        }
        match hosts.is_empty() && self.is_given() {
            true => Err(Failure::usage(format!("--ssh {:?} names no host", self.ssh.join(",")))),
            false => Ok(hosts),
        }
    }

    fn add_file(&self, path: &str, hosts: &mut Vec<Host>) -> Result<(), String> {
        // A shell does not expand the tilde in `@~/hosts`.
        let in_home = path.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest)));
        let file = File::open(in_home.unwrap_or_else(|| PathBuf::from(path)));
        let lines = file.and_then(|file| Lines::with_limit(Box::new(BufReader::new(file)), LINE_BYTES_MAX));
        let mut lines = lines.map_err(|error| error.to_string())?;
        while let Some(line) = lines.read()? {
            for entry in entries(String::from_utf8_lossy(&line).split('#').next().unwrap_or_default()) {
                self.add(entry, hosts).map_err(|why| format!("line {}: {why}", lines.number))?;
            }
        }
        Ok(())
    }

    fn add(&self, entry: &str, hosts: &mut Vec<Host>) -> Result<(), String> {
        let host = self.parse(entry).ok_or_else(|| {
            format!("{entry:?} is not a host: write [CORES/][USER@]HOST[:PORT] or @FILE, separated by commas")
        })?;
        match hosts.iter().find(|other| other.route == host.route) {
            Some(other) if other.cores != host.cores => {
                return Err(format!("{} is listed twice, with different numbers of cores", host.name));
            }
            Some(_) => {}
            None => hosts.push(host),
        }
        Ok(())
    }

    fn parse(&self, entry: &str) -> Option<Host> {
        let entry = entry.replacen("ssh://", "", 1);
        let (cores, name) = match entry.split_once('/') {
            Some((cores, name)) => (Some(cores.parse::<NonZeroU32>().ok()?), name),
            None => (None, &entry[..]),
        };
        if name == ":" {
            return Some(Host { name: "localhost".to_owned(), cores, route: Route::Local });
        }
        let (user, address) = name.rsplit_once('@').map_or((None, name), |(user, rest)| (Some(user), rest));
        let (host, port) = match address.rsplit_once(':').filter(|_| ipv6(address).is_none()) {
            Some((host, port)) => (host, Some(port.parse::<NonZeroU16>().ok()?)),
            None => (address, None),
        };
        // A bare number, as in `h1,8`, would resolve as an IP address.
        let host = ipv6(host).or((is_word(host) && host.parse::<u64>().is_err()).then_some(host))?;
        let mut options = Vec::from_iter(port.map(|port| format!("Port={port}")));
        options.extend(user.map(|user| format!("User={user}")).into_iter().chain(self.ssh_option.clone()));
        let route = Route::Ssh { host: host.to_owned(), options };
        user.is_none_or(|user| user.split('@').all(is_word)).then(|| Host {
            name: name.to_owned(),
            cores,
            route,
        })
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', '\n']).map(str::trim).filter(|entry| !entry.is_empty())
}

/// Returns whether a name is safe in a `ProxyCommand`, which `ssh` passes to a shell without quoting it.
fn is_word(name: &str) -> bool {
    name.starts_with(|first| first != '-')
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-+".contains(it))
}

/// Returns an IPv6 address without its brackets.
fn ipv6(text: &str) -> Option<&str> {
    let text = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let (address, zone) = text.split_once('%').unwrap_or((text, "0"));
    (address.parse::<Ipv6Addr>().is_ok() && is_word(zone)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(list: &str) -> Result<Vec<Host>, String> {
        SshArguments { ssh: vec![list.to_owned()], ssh_option: Vec::new() }
            .hosts()
            .map_err(|it| it.to_string())
    }

    #[test]
    fn entry_has_cores_user_host_and_port() {
        for (entry, cores, host, options) in [
            ("h1", 0, "h1", ""),
            ("8/me@corp@h2:2222", 8, "h2", "Port=2222 User=me@corp"),
            ("ssh://[::1]:22", 0, "::1", "Port=22"),
            ("fe80::1%eth0", 0, "fe80::1%eth0", ""),
        ] {
            let options = options.split_whitespace().map(String::from).collect();
            let parsed = hosts(entry).unwrap().remove(0);
            assert_eq!(parsed.route, Route::Ssh { host: host.to_owned(), options });
            assert_eq!(parsed.cores, NonZeroU32::new(cores));
        }
    }

    #[test]
    fn invalid_entry_is_named() {
        for entry in ["-v", "h1 h2", "h1;h2", "$HOST", "a b@h1", "0/h1", "h1:x", "8", "me@", ""] {
            assert!(hosts(entry).unwrap_err().contains(&format!("{entry:?}")), "{entry}");
        }
        assert!(hosts("h1,2/h1").unwrap_err().contains("twice"));
    }

    #[test]
    fn file_may_have_comments_repetitions_and_windows_line_endings() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            hosts(&format!("@{}", file.path().display()))
        };
        assert_eq!(read("\u{feff}h1 # old, slow\r\n\r\n 2/:,\r\nh1"), hosts("h1,2/:"));
        assert!(read("h1\nh2 slots=4\n").unwrap_err().contains("line 2"));
    }
}
