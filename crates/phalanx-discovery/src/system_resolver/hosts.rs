//! Parses the hosts file as the C library does: an invalid line does not affect other names.

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use phalanx_base::DnsName;

use crate::invalid_lines::InvalidLine;

/// The maximum number of bytes to read from the hosts file: ten times the size of a long ad-blocking list.
const BYTES_MAX: u64 = 64 << 20;

/// Returns the path of the hosts file on this platform.
pub(super) fn path() -> PathBuf {
    if cfg!(windows) {
        let root = std::env::var_os("SystemRoot").unwrap_or_else(|| "C:\\Windows".into());
        Path::new(&root).join("System32\\drivers\\etc\\hosts")
    } else {
        PathBuf::from("/etc/hosts")
    }
}

/// Reads a system configuration file. It is small and local, so the blocking read does not delay other tasks.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(path)?.take(BYTES_MAX).read_to_end(&mut text)?;
    Ok(text)
}

/// Returns the addresses that a hosts file lists for `name`, in order, and the lines that do not start with
/// an IP address.
pub(super) fn addresses(text: &[u8], name: &DnsName) -> (Vec<IpAddr>, Vec<InvalidLine>) {
    let name = without_dot(name.as_str().as_bytes());
    let (mut found, mut invalid) = (Vec::new(), Vec::new());
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let content = line.split(|byte| *byte == b'#').next().unwrap_or_default();
        let mut fields = content.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        let Some(first) = fields.next() else { continue };
        match std::str::from_utf8(first).ok().and_then(|first| first.parse().ok()) {
            Some(ip) if fields.any(|field| without_dot(field).eq_ignore_ascii_case(name)) => found.push(ip),
            Some(_) => {}
            // macOS has `fe80::1%lo0 localhost`, which is valid but useless for reaching a peer.
            None if has_zone(first) => {}
            None => {
                invalid.push(InvalidLine::new(number, content, &"the line does not start with an IP address"))
            }
        }
    }
    (found, invalid)
}

/// Returns whether `field` is an IPv6 address with a zone, such as `fe80::1%lo0`.
pub(super) fn has_zone(field: &[u8]) -> bool {
    let text = std::str::from_utf8(field).unwrap_or_default();
    text.split_once('%').is_some_and(|(ip, _)| ip.parse::<Ipv6Addr>().is_ok())
}

fn without_dot(name: &[u8]) -> &[u8] {
    name.strip_suffix(b".").unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A hosts file with real-world defects: a byte order mark, Latin-1, a typo, a zone, a comment and a CRLF
    /// line ending.
    const MESSY_HOSTS: &[u8] =
        b"\xef\xbb\xbf127.0.0.1 localhost\r\n10.0.0.256 typo nas\n# B\xfcro\n10.0.0.7 b\xfcro nas #b\n\
         fe80::1%lo0 nas\n<<<<<<< HEAD\n\t10.0.0.8\tMedia-1.Example. media_1\nfd00::8 media_1\n10.0.0.9";

    #[test]
    fn invalid_line_does_not_affect_others() {
        let lookup = |name: &str| {
            let (found, invalid) = addresses(MESSY_HOSTS, &name.parse().unwrap());
            assert_eq!(
                invalid.iter().map(|invalid| invalid.number).collect::<Vec<_>>(),
                [2, 6],
                "{invalid:?}"
            );
            found.iter().map(IpAddr::to_string).collect::<Vec<_>>()
        };
        assert_eq!(lookup("localhost"), ["127.0.0.1"]);
        assert_eq!(lookup("nas."), ["10.0.0.7"]);
        assert_eq!(lookup("media-1.example"), ["10.0.0.8"]);
        assert_eq!(lookup("media"), [""; 0]);
    }

    proptest! {
        #[test]
        fn valid_line_is_found_among_arbitrary_bytes(
            before in proptest::collection::vec(any::<u8>(), 0..80),
            after: Vec<u8>,
        ) {
            let text = [&before[..], b"\n10.0.0.1 a.example\n", &after].concat();
            let (found, _) = addresses(&text, &"a.example".parse().unwrap());
            prop_assert!(found.contains(&IpAddr::from([10, 0, 0, 1])));
        }
    }
}
