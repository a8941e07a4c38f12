//! The address parser and its errors.

use super::Address;
use crate::{Host, HostError, TransportKind};

/// An error from parsing an [`Address`]. Positions are byte offsets into the text, or into the whole list if
/// the address is part of one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address is empty.
    #[error("the address at byte {at} is empty: write phalanx://host:port")]
    Empty {
        /// The byte offset at which an address was expected.
        at: usize,
    },
    /// The text is longer than [`Address::LENGTH_MAX`].
    #[error("the address at byte {at} has {length} bytes, more than {}", Address::LENGTH_MAX)]
    TooLong {
        /// The byte offset of the address.
        at: usize,
        /// The length of the address in bytes.
        length: usize,
    },
    /// The scheme is not `phalanx`.
    #[error("unknown scheme {found:?} at byte {at}: write {}:// or leave it out", Address::SCHEME)]
    Scheme {
        /// The unknown scheme.
        found: String,
        /// The byte offset of the scheme.
        at: usize,
    },
    /// The host is invalid.
    #[error("bad host at byte {at}: {reason}")]
    Host {
        /// The byte offset of the host.
        at: usize,
        /// The reason why the host is invalid.
        reason: HostError,
    },
    /// The text after the colon is not a port number.
    #[error("{found:?} at byte {at} is not a port: write a number up to 65535")]
    Port {
        /// The text found in place of a port.
        found: String,
        /// The byte offset of the invalid port.
        at: usize,
    },
    /// A `;` is not followed by `key=value`.
    #[error("{found:?} at byte {at} is not a parameter: write key=value")]
    Parameter {
        /// The text found in place of `key=value`.
        found: String,
        /// The byte offset of the malformed parameter.
        at: usize,
    },
    /// The address has a parameter that this version does not support.
    #[error("unknown parameter {name:?} at byte {at}: this version supports only \"transport\"")]
    UnknownParameter {
        /// The name of the unknown parameter.
        name: String,
        /// The byte offset of the unknown parameter.
        at: usize,
    },
    /// A parameter appears more than once.
    #[error("duplicate parameter {name:?} at byte {at}: specify it only once")]
    RepeatedParameter {
        /// The name of the repeated parameter.
        name: String,
        /// The byte offset of the parameter's second occurrence.
        at: usize,
    },
    /// The address names a transport that this version does not support.
    #[error("unknown transport {found:?} at byte {at}: this version supports \"quic\", \"tls\" and \"wss\"")]
    UnknownTransport {
        /// The name of the unknown transport.
        found: String,
        /// The byte offset of the transport name.
        at: usize,
    },
}

impl Address {
    /// Parses one address that starts at byte `at` of a larger input. Error positions are relative to that
    /// input.
    ///
    /// # Errors
    /// Returns an [`AddressError`] with the cause and position if the address is invalid.
    pub fn parse_at(text: &str, at: usize) -> Result<Self, AddressError> {
        if text.is_empty() {
            return Err(AddressError::Empty { at });
        }
        if text.len() > Self::LENGTH_MAX {
            return Err(AddressError::TooLong { at, length: text.len() });
        }
        let rest = match text.split_once("://") {
            None => text,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case(Self::SCHEME) => rest,
            Some((scheme, _)) => return Err(AddressError::Scheme { found: scheme.to_owned(), at }),
        };
        let at = at + text.len() - rest.len();
        let (authority, parameters) = match rest.split_once(';') {
            None => (rest, None),
            Some((authority, parameters)) => (authority, Some(parameters)),
        };
        let (host, port) = parse_authority(authority, at)?;
        let transport = match parameters {
            None => None,
            Some(parameters) => parse_parameters(parameters, at + authority.len() + 1)?,
        };
        Ok(Self { host, port, transport })
    }
}

/// Parses `host` or `host:port`.
fn parse_authority(authority: &str, at: usize) -> Result<(Host, Option<u16>), AddressError> {
    // Colons inside brackets belong to the host. Outside brackets, two colons indicate an unbracketed IPv6
    // address.
    let host_end = authority.rfind(']').map_or(0, |bracket| bracket + 1);
    let colon = authority[host_end..].find(':').map(|colon| host_end + colon);
    let (host, port) = match colon {
        Some(colon) => (&authority[..colon], Some(&authority[colon + 1..])),
        None => (authority, None),
    };
    let bad_host = |reason| AddressError::Host { at, reason };
    if port.is_some_and(|port| port.contains(':')) {
        return Err(bad_host(HostError::Ipv6WithoutBrackets));
    }
    let port = port.map(|port| parse_port(port, at + host.len() + 1));
    Ok((host.parse().map_err(bad_host)?, port.transpose()?))
}

/// Parses a port. Accepts only digits, because `u16::from_str` would also accept a plus sign.
fn parse_port(text: &str, at: usize) -> Result<u16, AddressError> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let port = if digits { text.parse().ok() } else { None };
    port.ok_or_else(|| AddressError::Port { found: text.to_owned(), at })
}

/// Parses `key=value;key=value`, which begins at byte `at`.
fn parse_parameters(text: &str, mut at: usize) -> Result<Option<TransportKind>, AddressError> {
    let mut transport = None;
    for parameter in text.split(';') {
        let Some((name, value)) = parameter.split_once('=') else {
            return Err(AddressError::Parameter { found: parameter.to_owned(), at });
        };
        if name != "transport" {
            return Err(AddressError::UnknownParameter { name: name.to_owned(), at });
        }
        if transport.is_some() {
            return Err(AddressError::RepeatedParameter { name: name.to_owned(), at });
        }
        let known = TransportKind::ALL.into_iter().find(|kind| kind.as_str() == value);
        let value_at = at + name.len() + 1;
        transport = Some(
            known.ok_or_else(|| AddressError::UnknownTransport { found: value.to_owned(), at: value_at })?,
        );
        at += parameter.len() + 1;
    }
    Ok(transport)
}
