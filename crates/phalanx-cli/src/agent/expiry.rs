//! The expiry of the TLS certificates of the HTTP and MQTT listeners.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use phalanx::{SystemWallClock, WallClock};
use phalanx_operator::Operated;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::pem;
use crate::config::Settings;
use crate::exit::Failure;

/// The end of a certificate's validity period.
pub(super) struct Expiry {
    listener: &'static str,
    /// The configuration key and the path of the certificate.
    source: String,
    unix_seconds: u64,
}

impl Expiry {
    /// Reads the expiry of the HTTP certificate and of the MQTT certificate. Omits a certificate that is not
    /// configured or cannot be parsed; loading it reports the error.
    pub(super) fn read_all(settings: &Settings) -> [Option<Self>; 2] {
        let http = settings.http.as_ref().and_then(|http| http.tls.as_ref());
        let mqtt = settings.mqtt.tls.as_ref();
        [
            http.and_then(|(chain, _)| Self::read("http", chain)),
            mqtt.and_then(|tls| Self::read("mqtt", &tls.certificate)),
        ]
    }

    fn read(listener: &'static str, path: &Path) -> Option<Self> {
        let key = format!("{listener}-certificate");
        // Only the leaf counts, because a client may replace an expired issuer with one that it knows.
        let leaf = CertificateDer::from_pem_slice(&pem::read(&key, path).ok()?).ok()?;
        Some(Self { listener, source: format!("{key}: {}", path.display()), unix_seconds: not_after(&leaf)? })
    }

    /// Fails if the certificate has expired.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if SystemWallClock.unix_ms() / 1_000 <= self.unix_seconds {
            return Ok(());
        }
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(self.unix_seconds));
        Err(Failure::usage(format!(
            "{}: the certificate expired at {time}: renew it, or correct this machine's clock",
            self.source
        )))
    }

    /// Exports the expiry as a metric of the node that uses the certificate.
    pub(super) fn export(&self, node: &Operated) {
        if let Operated::Control(control) = node {
            control.operator_counts().note_certificate_expiry(self.listener, self.unix_seconds);
        }
    }
}

/// Returns the `notAfter` field of an X.509 certificate (RFC 5280, section 4.1) in seconds since the Unix epoch.
fn not_after(certificate: &[u8]) -> Option<u64> {
    const SEQUENCE: u8 = 0x30;
    let (_, signed) = der_items(der_items(certificate).next()?.1).next()?;
    // The signature algorithm and the issuer are the only sequences before the validity period.
    let (_, validity) = der_items(signed).filter(|(tag, _)| *tag == SEQUENCE).nth(2)?;
    let time = str::from_utf8(der_items(validity).nth(1)?.1).ok()?;
    // A UTCTime has two digits for the years from 1950 to 2049.
    let mut time = match time.len() {
        13 => format!("{}{time}", if time < "50" { "20" } else { "19" }),
        15 => time.to_owned(),
        _ => return None,
    };
    if !time.is_ascii() {
        return None;
    }
    for (index, separator) in [(12, ':'), (10, ':'), (8, 'T'), (6, '-'), (4, '-')] {
        time.insert(index, separator);
    }
    Some(humantime::parse_rfc3339(&time).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Iterates over the tags and contents of consecutive DER items.
fn der_items(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, length, rest) = match bytes {
            [tag, length @ 0..=0x7F, rest @ ..] | [tag, 0x81, length, rest @ ..] => {
                (*tag, u16::from(*length), rest)
            }
            [tag, 0x82, high, low, rest @ ..] => (*tag, u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (contents, rest) = rest.split_at_checked(length.into())?;
        bytes = rest;
        Some((tag, contents))
    })
}
