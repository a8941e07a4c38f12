//! The PROXY protocol, versions 1 and 2, with which a load balancer passes on a client's address.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use tokio::io::{AsyncRead, AsyncReadExt};

/// The first bytes of a version 2 header. A version 1 header is longer than this.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// The maximum length of a version 1 header.
const LINE_BYTES_MAX: usize = 107;

/// An IP address, or a network such as `10.0.0.0/24`, from which PROXY headers are trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrustedProxy {
    address: IpAddr,
    prefix: u32,
}

/// The error for a text that is not a [`TrustedProxy`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address or a network, such as 10.0.0.7 or 10.0.0.0/24")]
#[non_exhaustive]
pub struct TrustedProxyError;

/// Returns the number of bits in an address, and those bits aligned to the left.
fn bits(address: IpAddr) -> (u32, u128) {
    match address {
        IpAddr::V4(address) => (32, u128::from(address.to_bits()) << 96),
        IpAddr::V6(address) => (128, address.to_bits()),
    }
}

impl TrustedProxy {
    pub(super) fn contains(self, address: IpAddr) -> bool {
        let ((width, ours), (their_width, theirs)) = (bits(self.address), bits(address.to_canonical()));
        width == their_width && (ours ^ theirs).leading_zeros() >= self.prefix
    }
}

impl From<IpAddr> for TrustedProxy {
    fn from(address: IpAddr) -> Self {
        let address = address.to_canonical();
        Self { address, prefix: bits(address).0 }
    }
}

impl FromStr for TrustedProxy {
    type Err = TrustedProxyError;

    fn from_str(text: &str) -> Result<Self, TrustedProxyError> {
        let Some((address, prefix)) = text.split_once('/') else {
            return text.parse::<IpAddr>().map(Self::from).map_err(|_| TrustedProxyError);
        };
        match (address.parse(), prefix.parse()) {
            (Ok(address), Ok(prefix)) if prefix <= bits(address).0 => Ok(Self { address, prefix }),
            _ => Err(TrustedProxyError),
        }
    }
}

impl fmt::Display for TrustedProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

/// Reads a PROXY header, and nothing after it. Returns the client's address, or `None` if the proxy gives
/// none, as in a health check. An invalid header is an error of the kind `InvalidData`.
pub(super) async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<SocketAddr>> {
    let mut header = vec![0; SIGNATURE.len()];
    stream.read_exact(&mut header).await?;
    let source = if header == SIGNATURE {
        let (command, family) = (stream.read_u8().await?, stream.read_u8().await?);
        let mut body = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut body).await?;
        parse_binary(command, family, &body)
    } else {
        while header.starts_with(b"PROXY ") && !header.ends_with(b"\r\n") && header.len() < LINE_BYTES_MAX {
            header.push(stream.read_u8().await?);
        }
        parse_line(&header)
    };
    source.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn parse_line(line: &[u8]) -> Option<Option<SocketAddr>> {
    let fields: Vec<&str> = str::from_utf8(line.strip_suffix(b"\r\n")?).ok()?.split(' ').collect();
    match fields[..] {
        ["PROXY", "UNKNOWN", ..] => Some(None),
        ["PROXY", "TCP4" | "TCP6", source, _, port, _] => {
            Some(Some(SocketAddr::new(source.parse().ok()?, port.parse().ok()?)))
        }
        _ => None,
    }
}

fn parse_binary(command: u8, family: u8, body: &[u8]) -> Option<Option<SocketAddr>> {
    // The body starts with the source and destination addresses, followed by their ports.
    let (address, ports) = match (command, family) {
        (0x21, 0x11) => (IpAddr::from(*body.first_chunk::<4>()?), body.get(8..12)?),
        (0x21, 0x21) => (IpAddr::from(*body.first_chunk::<16>()?), body.get(32..36)?),
        (0x20 | 0x21, _) => return Some(None),
        _ => return None,
    };
    Some(Some(SocketAddr::new(address, u16::from_be_bytes(*ports.first_chunk()?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn header_is_read_exactly() {
        let binary = |rest: &[u8]| [&SIGNATURE, rest].concat();
        for (header, source) in [
            (b"PROXY TCP4 10.0.0.7 10.0.0.1 4711 1883\r\n".to_vec(), Ok(Some("10.0.0.7:4711"))),
            (b"PROXY TCP6 fd00::7 ::1 4711 1883\r\n".to_vec(), Ok(Some("[fd00::7]:4711"))),
            (b"PROXY UNKNOWN\r\n".to_vec(), Ok(None)),
            (
                binary(&[0x21, 0x11, 0, 15, 10, 0, 0, 7, 10, 0, 0, 1, 1, 0, 7, 91, 4, 0, 0]),
                Ok(Some("10.0.0.7:256")),
            ),
            (binary(&[0x20, 0, 0, 0]), Ok(None)),
            (binary(&[0x21, 0x11, 0, 2, 10, 0]), Err(())),
            ([&b"PROXY "[..], &[b'x'; 101]].concat(), Err(())),
            (b"\x10\x0d\0\x04MQTT\x04\x02\0\x3c".to_vec(), Err(())),
        ] {
            let bytes = [&header[..], b"next"].concat();
            let mut rest = &bytes[..];
            let read = read_header(&mut rest).await.map_err(drop);
            assert_eq!((read, rest), (source.map(|it| it.map(|text| text.parse().unwrap())), &b"next"[..]));
        }
    }

    #[test]
    fn network_contains_only_its_addresses() {
        let contains = |network: &str, address: &str| {
            network.parse::<TrustedProxy>().unwrap().contains(address.parse().unwrap())
        };
        assert!(contains("10.0.0.0/24", "10.0.0.255") && contains("10.0.0.7", "::ffff:10.0.0.7"));
        assert!(!contains("10.0.0.0/24", "10.0.1.0") && !contains("10.0.0.7", "10.0.0.6"));
        assert!(contains("fd00::/8", "fd12::1") && !contains("0.0.0.0/0", "::1"));
        assert!("10.0.0.0/33".parse::<TrustedProxy>().is_err());
    }
}
