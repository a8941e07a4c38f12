//! Sets up a control node's MQTT listeners from the agent's configuration.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use phalanx::{Control, Mqtt, MqttCertificate, MqttError};
use zeroize::Zeroizing;

use crate::config::{MqttSettings, MqttTlsSettings};
use crate::exit::Failure;

/// Size limit of a PEM file, enough for thousands of certificates.
const PEM_BYTES_MAX: u64 = 4 << 20;

/// The file mode bit that makes a file world-readable.
const OTHERS_READ: u32 = 0o004;

/// An MQTT listener, with the configuration key that defines it.
struct Listener {
    key: &'static str,
    address: SocketAddr,
    mqtt: Mqtt,
}

/// MQTT listeners that are validated but not yet open.
pub(super) struct Listeners(Vec<Listener>);

impl Listeners {
    /// Reads the TLS files and checks that the listeners' ports are free.
    pub(super) fn check(settings: &MqttSettings) -> Result<Self, Failure> {
        let mut listeners = Vec::new();
        let over_websocket =
            |mqtt: Mqtt| settings.origins.iter().cloned().fold(mqtt.websocket(), Mqtt::allow_origin);
        let plain = |key, address: SocketAddr, with_tls| {
            if !address.ip().is_loopback() {
                tracing::warn!(
                    "MQTT clients send their passwords to {address} unencrypted: use {with_tls} instead"
                );
            }
            let mqtt = Mqtt::tcp(address);
            Listener { key, address, mqtt: if settings.is_open { mqtt.open() } else { mqtt } }
        };
        listeners.extend(settings.plain.tcp.map(|address| plain("mqtt", address, "mqtt-tls")));
        listeners.extend(settings.plain.websocket.map(|address| {
            let Listener { key, address, mqtt } = plain("mqtt-websocket", address, "mqtt-websocket-tls");
            Listener { key, address, mqtt: over_websocket(mqtt) }
        }));
        if let Some(tls) = &settings.tls {
            let files = TlsFiles::read(tls)?;
            listeners.extend(tls.listen.tcp.map(|address| Listener {
                key: "mqtt-tls",
                address,
                mqtt: files.listen(address),
            }));
            listeners.extend(tls.listen.websocket.map(|address| Listener {
                key: "mqtt-websocket-tls",
                address,
                mqtt: over_websocket(files.listen(address)),
            }));
        }
        for Listener { key, address, .. } in &listeners {
            let free = TcpListener::bind(address);
            free.map_err(|error| Failure::failed(format!("{key}: cannot listen on {address}: {error}")))?;
        }
        Ok(Self(listeners))
    }

    /// Starts accepting MQTT clients on every listener.
    pub(super) async fn open(self, control: &Control) -> Result<(), Failure> {
        for Listener { key, mqtt, .. } in self.0 {
            let address = control.topics().listen_mqtt(mqtt).await.map_err(|error| {
                let message = format!("{key}: {error}");
                match error {
                    MqttError::Certificate { .. } | MqttError::OpenToOthers { .. } => Failure::usage(message),
                    _ => Failure::failed(message),
                }
            })?;
            tracing::info!(%address, key, "listening for MQTT clients");
        }
        Ok(())
    }
}

/// Handles to the TLS certificates of the MQTT listeners, for reloading them from their files.
pub(super) struct Certificates(Vec<MqttCertificate>);

impl Listeners {
    /// Returns handles to the certificates of the TLS listeners.
    pub(super) fn certificates(&self) -> Certificates {
        Certificates(self.0.iter().filter_map(|listener| listener.mqtt.certificate()).collect())
    }
}

impl Certificates {
    /// Reloads the certificates from their files. Returns `false` if there are no TLS listeners.
    pub(super) fn renew(&self, settings: &MqttSettings) -> Result<bool, Failure> {
        let (Some(tls), false) = (&settings.tls, self.0.is_empty()) else { return Ok(false) };
        let files = TlsFiles::read(tls)?;
        for certificate in &self.0 {
            certificate.renew(&files.certificate, &**files.key).map_err(Failure::usage)?;
        }
        Ok(true)
    }
}

/// Checks that the configured TLS files can be read, without binding any port.
pub(super) fn check_files(settings: &MqttSettings) -> Result<(), Failure> {
    settings.tls.as_ref().map(TlsFiles::read).transpose().map(drop)
}

/// The contents of the configured TLS files, in PEM.
struct TlsFiles {
    certificate: Vec<u8>,
    key: Zeroizing<Vec<u8>>,
    client_authorities: Option<Vec<u8>>,
}

impl TlsFiles {
    fn read(tls: &MqttTlsSettings) -> Result<Self, Failure> {
        let certificate = read("mqtt-certificate", &tls.certificate)?;
        let key = Zeroizing::new(read("mqtt-key", &tls.key)?);
        if std::fs::metadata(&tls.key).is_ok_and(|file| file.permissions().mode() & OTHERS_READ != 0) {
            tracing::warn!("mqtt-key: {} is world-readable: run chmod 600 on it", tls.key.display());
        }
        let authorities = tls.client_authorities.as_deref();
        let client_authorities = authorities.map(|path| read("mqtt-client-authorities", path)).transpose()?;
        Ok(Self { certificate, key, client_authorities })
    }

    fn listen(&self, address: SocketAddr) -> Mqtt {
        let mqtt = Mqtt::tls(address, &*self.certificate, &**self.key);
        match &self.client_authorities {
            Some(authorities) => mqtt.client_authorities(&**authorities),
            None => mqtt,
        }
    }
}

/// Reads and normalizes a PEM file. `key` is the configuration key to name in errors.
fn read(key: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    let invalid = |message: &dyn Display| Failure::usage(format!("{key}: {}: {message}", path.display()));
    let mut bytes = Zeroizing::new(Vec::new());
    let file = File::open(path).map_err(|error| invalid(&error))?;
    file.take(PEM_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| invalid(&error))?;
    if bytes.len() as u64 > PEM_BYTES_MAX {
        return Err(invalid(&"too large for a PEM file"));
    }
    let pem = normalize_pem(&bytes);
    if !pem.starts_with(b"-----BEGIN ") && !pem.windows(12).any(|bytes| bytes == b"\n-----BEGIN ") {
        return Err(invalid(&"not a PEM file (no -----BEGIN line): convert it with openssl"));
    }
    Ok(pem)
}

/// Normalizes PEM text that an editor, a mail client or Windows has altered. Returns UTF-8 without a byte
/// order mark, indentation or blank lines.
fn normalize_pem(bytes: &[u8]) -> Vec<u8> {
    let wide = |unit: fn([u8; 2]) -> u16, bytes: &[u8]| {
        let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        let letters = char::decode_utf16(units).map(|letter| letter.unwrap_or(char::REPLACEMENT_CHARACTER));
        Zeroizing::new(letters.collect::<String>().into_bytes())
    };
    let bytes = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => wide(u16::from_be_bytes, rest),
        [0xef, 0xbb, 0xbf, rest @ ..] => Zeroizing::new(rest.to_vec()),
        bytes => Zeroizing::new(bytes.to_vec()),
    };
    let lines = bytes.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii);
    lines.filter(|line| !line.is_empty()).flat_map(|line| [line, b"\n"].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_is_normalized_from_any_encoding() {
        const PEM: &str = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
        let windows = PEM.replace('\n', "\r\n");
        let wide = |unit: fn(u16) -> [u8; 2]| {
            "\u{feff}".encode_utf16().chain(windows.encode_utf16()).flat_map(unit).collect()
        };
        let saved: [Vec<u8>; 5] = [
            format!("\u{feff}{windows}").into_bytes(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
            PEM.replace('\n', "\n    ").into_bytes(),
            PEM.into(),
        ];
        for saved in saved {
            assert_eq!(normalize_pem(&saved), PEM.as_bytes(), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn non_pem_file_error_names_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("c.der");
        std::fs::write(&path, [0x30, 0x82]).unwrap();
        let message = read("mqtt-certificate", &path).unwrap_err().to_string();
        assert!(message.starts_with("mqtt-certificate: ") && message.contains("openssl"), "{message}");
        std::fs::write(&path, "Subject: CN=a\n-----BEGIN CERTIFICATE-----\n").unwrap();
        assert!(read("mqtt-certificate", &path).is_ok(), "openssl writes text before the PEM block");
    }
}
