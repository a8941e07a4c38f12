//! The extension entries that follow the fixed fields of a hello. Each entry is a tag, a two-byte length, and
//! that many bytes.
//!
//! Extensions never cause a peer to be refused. A reader skips unknown tags and treats unreadable entries as
//! absent. A newer version can therefore add tags, and an older node that sends no entries is still admitted.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use phalanx_base::Generation;
use phalanx_base::release::Release;

use crate::canonical::canonical;
use crate::trust::SignedCertificate;

/// The tag of the hello entry that announces support for certificates. The entry is empty, or holds the
/// node's certificate (about 200 bytes).
const CERTIFICATE: u8 = 1;
const PREVIOUS: u8 = 2;
const SEEN_AT: u8 = 3;
const ANCHORS: u8 = 4;
const RELEASE: u8 = 5;
const NO_SERVICES: u8 = 6;

/// Additional information that a peer sends in its hello. The handshake authenticates who sent it, but each
/// value is self-reported.
///
/// The introduction is empty for nodes older than version 0.1.3 and for in-memory links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Introduction {
    /// The generation that the peer had before its last restart according to its store, or `None` if the
    /// store has no record of one.
    pub previous: Option<Generation>,
    /// This node's address as the peer sees it: the address that the peer dialled, or the source address of
    /// this node's connection.
    pub seen_at: Option<SocketAddr>,
    /// Whether the peer supports certificates, as all nodes do since version 0.1.6.
    pub knows_passports: bool,
    /// Whether the peer compares histories of the cluster state, as nodes and logins do since version 0.1.14.
    #[doc(hidden)]
    pub knows_anchors: bool,
    /// The peer's release, which peers announce since version 0.1.15.
    #[doc(hidden)]
    pub release: Option<Release>,
    /// Whether the peer was built without the services, which is possible since version 0.1.16.
    #[doc(hidden)]
    pub lacks_services: bool,
}

impl Introduction {
    /// Returns whether the peer sent no information, as is the case for older versions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Appends the entries of this introduction to the encoded `hello`.
    pub(super) fn write(&self, certificate: Option<&SignedCertificate>, hello: &mut Vec<u8>) {
        if self.knows_passports {
            write_entry(hello, CERTIFICATE, certificate.map_or(&[], SignedCertificate::as_bytes));
        }
        if self.knows_anchors {
            write_entry(hello, ANCHORS, &[]);
        }
        if let Some(Release(numbers)) = self.release {
            write_entry(hello, RELEASE, numbers.map(u16::to_le_bytes).as_flattened());
        }
        if self.lacks_services {
            write_entry(hello, NO_SERVICES, &[]);
        }
        if let Some(previous) = self.previous {
            write_entry(hello, PREVIOUS, &previous.as_u64().to_le_bytes());
        }
        if let Some(seen_at) = self.seen_at.map(canonical) {
            let port = seen_at.port().to_le_bytes();
            match seen_at.ip() {
                IpAddr::V4(ip) => write_entry(hello, SEEN_AT, &[&ip.octets()[..], &port].concat()),
                IpAddr::V6(ip) => write_entry(hello, SEEN_AT, &[&ip.octets()[..], &port].concat()),
            }
        }
    }

    /// Parses the entries that follow the fixed fields of a hello, and extracts the certificate without
    /// verifying it. If a tag is repeated, the first entry wins.
    pub(super) fn read(mut entries: &[u8]) -> (Self, Option<SignedCertificate>) {
        let mut read = Self::default();
        let mut certificate = None;
        while let Some((tag, content, rest)) = split_entry(entries) {
            match tag {
                CERTIFICATE if !read.knows_passports => {
                    read.knows_passports = true;
                    certificate = Some(content).filter(|content| !content.is_empty());
                }
                ANCHORS => read.knows_anchors = true,
                RELEASE => read.release = read.release.or_else(|| parse_release(content)),
                NO_SERVICES => read.lacks_services = true,
                PREVIOUS => read.previous = read.previous.or_else(|| parse_previous(content)),
                SEEN_AT => read.seen_at = read.seen_at.or_else(|| parse_seen_at(content)),
                _ => {}
            }
            entries = rest;
        }
        (read, certificate.and_then(SignedCertificate::from_bytes))
    }
}

fn write_entry(hello: &mut Vec<u8>, tag: u8, content: &[u8]) {
    hello.push(tag);
    hello.extend((content.len() as u16).to_le_bytes());
    hello.extend(content);
}

fn split_entry(entries: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, low, high], rest) = entries.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    Some((tag, content, rest))
}

fn parse_release(content: &[u8]) -> Option<Release> {
    let (&[major, minor, patch], []) = content.as_chunks() else { return None };
    Some(Release([major, minor, patch].map(u16::from_le_bytes)))
}

fn parse_previous(content: &[u8]) -> Option<Generation> {
    content.try_into().ok().map(u64::from_le_bytes).map(Generation::from_u64)
}

fn parse_seen_at(content: &[u8]) -> Option<SocketAddr> {
    let (ip, port) = content.split_last_chunk()?;
    let ip = match ip.len() {
        4 => <[u8; 4]>::try_from(ip).ok()?.into(),
        _ => Ipv6Addr::from(<[u8; 16]>::try_from(ip).ok()?).into(),
    };
    Some(canonical(SocketAddr::new(ip, u16::from_le_bytes(*port))))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(introduction: &Introduction) -> Vec<u8> {
        let mut bytes = Vec::new();
        introduction.write(None, &mut bytes);
        bytes
    }

    fn read(bytes: &[u8]) -> Introduction {
        Introduction::read(bytes).0
    }

    /// These bytes are part of released versions. A new encoding of an entry needs a new tag.
    #[test]
    fn the_wire_format_is_pinned() {
        let previous = Some(Generation::from_u64(0x0102_0304_0506_0708));
        let seen_at = |text: &str| Some(text.parse().unwrap());
        let empty = Introduction::default();
        let both = Introduction { previous, seen_at: seen_at("10.0.0.9:4433"), ..empty };
        let expected = [&[2, 8, 0, 8, 7, 6, 5, 4, 3, 2, 1][..], &[3, 6, 0, 10, 0, 0, 9, 0x51, 0x11]].concat();
        assert_eq!(written(&both), expected);
        assert_eq!(read(&expected), both);
        let v6 = Introduction { seen_at: seen_at("[fd00::7]:1"), ..empty };
        let expected = [&[3, 18, 0, 0xfd][..], &[0; 14], &[7, 1, 0]].concat();
        assert_eq!(written(&v6), expected);
        assert_eq!(read(&expected), v6);
        let mapped = Introduction { seen_at: seen_at("[::ffff:10.0.0.9]:4433"), ..empty };
        assert_eq!(read(&written(&mapped)).seen_at, both.seen_at);
        assert!(written(&empty).is_empty());
        let with_anchors = Introduction { knows_anchors: true, ..empty };
        assert_eq!((written(&with_anchors), read(&[4, 0, 0])), (vec![4, 0, 0], with_anchors));
        let without_services = Introduction { lacks_services: true, ..empty };
        assert_eq!(written(&without_services), [6, 0, 0]);
        assert_eq!(read(&[6, 0, 0]), without_services);
        let with_release = Introduction { release: Some(Release([0, 1, 15])), ..empty };
        assert_eq!(written(&with_release), [5, 6, 0, 0, 0, 1, 0, 15, 0]);
        assert_eq!(read(&written(&with_release)), with_release);
        let with_support = Introduction { knows_passports: true, ..both };
        assert_eq!(written(&with_support), [&[1, 0, 0][..], &written(&both)].concat());
    }

    #[test]
    fn certificate_is_extracted_unverified() {
        let certificate = SignedCertificate::from_bytes(&[9; 300]).unwrap();
        let previous = Some(Generation::from_u64(7));
        let introduction = Introduction { previous, knows_passports: true, ..Introduction::default() };
        let mut bytes = Vec::new();
        introduction.write(Some(&certificate), &mut bytes);
        assert_eq!(bytes[..4], [1, 44, 1, 9]);
        assert_eq!(Introduction::read(&bytes), (introduction, Some(certificate)));
        let mut twice = written(&introduction);
        twice.extend(&bytes);
        assert_eq!(Introduction::read(&twice), (introduction, None), "the first entry wins");
        let mut oversized = Vec::new();
        write_entry(&mut oversized, CERTIFICATE, &[9; 3_000]);
        assert_eq!(Introduction::read(&oversized).1, None);
    }

    #[test]
    fn unknown_entries_are_skipped_and_truncated_entries_end_parsing() {
        let previous = Some(Generation::from_u64(7));
        let known = written(&Introduction { previous, ..Introduction::default() });
        let mut certificate = Vec::new();
        write_entry(&mut certificate, CERTIFICATE, &[9; 300]);
        let read = |pieces: &[&[u8]]| read(&pieces.concat()).previous;
        assert_eq!(read(&[&certificate, &known]), previous);
        assert_eq!(
            read(&[&[PREVIOUS, 1, 0, 7], &known]),
            previous,
            "an entry of the wrong length is skipped"
        );
        assert_eq!(read(&[&known, &[PREVIOUS, 8, 0], &[1; 8]]), previous, "the first entry wins");
        assert_eq!(read(&[&known, &[SEEN_AT, 200, 0, 1]]), previous, "a truncated entry is ignored");
        assert_eq!(read(&[&[SEEN_AT, 200, 0, 1], &known]), None);
    }

    proptest! {
        #[test]
        fn parsed_introduction_round_trips(bytes: Vec<u8>) {
            let (read, certificate) = Introduction::read(&bytes);
            let mut written = Vec::new();
            read.write(certificate.as_ref(), &mut written);
            prop_assert_eq!(Introduction::read(&written), (read, certificate));
        }
    }
}
