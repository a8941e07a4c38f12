//! Finds the local addresses that have a listener on a TCP port, using the kernel's socket tables
//! (proc_net(5)).

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The state code of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Returns the local addresses with a listener on `port`. Empty if the system lacks or hides the socket
/// tables.
pub(super) fn addresses(port: u16) -> io::Result<Vec<IpAddr>> {
    let mut found = Vec::new();
    for path in TABLES {
        let table = match File::open(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                continue;
            }
            table => BufReader::new(table?),
        };
        for line in table.lines().skip(1) {
            // Stop at the first row that is not a listener. Listeners come first, and hundreds of thousands
            // of connections may follow them.
            let Some((address, listened)) = listener(&line?) else { break };
            if listened == port && !found.contains(&address) {
                found.push(address);
            }
        }
    }
    Ok(found)
}

/// Parses a row of the kernel's TCP socket table into an address and a port. Returns `None` unless the socket
/// is listening.
fn listener(row: &str) -> Option<(IpAddr, u16)> {
    let mut columns = row.split_ascii_whitespace();
    let (address, port) = columns.nth(1)?.split_once(':')?;
    columns.nth(1).filter(|state| *state == LISTEN)?;
    // An address is printed as 32-bit words in the machine's byte order.
    let word = |at| u32::from_str_radix(address.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = (0..address.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let address = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => Ipv4Addr::from(v4).into(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some((address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn listeners_of_both_families_are_parsed_and_connections_are_not() {
        let parsed = |local: &str, state: &str| listener(&format!("  0: {local} 00000000:0000 {state} 0:0"));
        let at_8080 = |address: &str| Some((address.parse().unwrap(), 8080));
        assert_eq!(parsed("0500630A:1F90", "0A"), at_8080("10.99.0.5"));
        assert_eq!(parsed("000000FD000000000000000001000000:1F90", "0A"), at_8080("fd00::1"));
        assert_eq!(parsed("0000000000000000FFFF00000500630A:1F90", "0A"), at_8080("10.99.0.5"));
        assert_eq!(parsed("0500630A:1F90", "01"), None);
    }
}
