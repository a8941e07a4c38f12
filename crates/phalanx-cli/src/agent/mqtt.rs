//! Sets up a control node's MQTT listeners from the agent's configuration.

use std::net::{SocketAddr, TcpListener};

use phalanx::{Control, Mqtt, MqttCertificate, MqttError};
use zeroize::Zeroizing;

use super::pem::{read, read_key};
use crate::config::{MqttSettings, MqttTlsSettings};
use crate::exit::Failure;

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
        for Listener { key, address, mqtt } in &mut listeners {
            if settings.proxy_listeners.iter().any(|name| name == key) {
                *mqtt = settings.proxies.iter().copied().fold(mqtt.clone(), Mqtt::trust_proxy);
            }
            let free = TcpListener::bind(*address);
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
    has_certificate_users: bool,
}

impl TlsFiles {
    fn read(tls: &MqttTlsSettings) -> Result<Self, Failure> {
        let certificate = read("mqtt-certificate", &tls.certificate)?;
        let key = read_key("mqtt-key", &tls.key)?;
        let authorities = tls.client_authorities.as_deref();
        let client_authorities = authorities.map(|path| read("mqtt-client-authorities", path)).transpose()?;
        Ok(Self { certificate, key, client_authorities, has_certificate_users: tls.has_certificate_users })
    }

    fn listen(&self, address: SocketAddr) -> Mqtt {
        let mqtt = Mqtt::tls(address, &*self.certificate, &**self.key);
        let mqtt = if self.has_certificate_users { mqtt.certificate_users() } else { mqtt };
        match &self.client_authorities {
            Some(authorities) => mqtt.client_authorities(&**authorities),
            None => mqtt,
        }
    }
}
